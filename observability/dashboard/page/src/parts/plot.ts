// Draws a chart with uPlot, sized to its element. Built as a separate, lazily loaded chunk.

import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import type { Unit } from "../metrics";
import type { Line } from "./charts";

const DASHES = { dashed: [6, 4], dotted: [2, 3] };
const FONT = "12px system-ui, sans-serif";
const DAY = 86400;

/** Resolves a CSS variable, which a canvas cannot do. */
function colour(frame: HTMLElement, variable: string): string {
  frame.style.color = `var(--${variable})`;
  return getComputedStyle(frame).color;
}

const mark = (time: number, distance: number) => {
  const date = new Date(1000 * time);
  return distance >= DAY ? date.toLocaleDateString("en-GB", { day: "numeric", month: "short" }) : date.toLocaleTimeString("en-GB", { timeStyle: "short" });
};

/** Draws until `signal` aborts, and reports the cursor to `onPoint`. Returns a function that moves the cursor. */
export function draw(frame: HTMLElement, times: number[], lines: Line[], unit: Unit, onPoint: (at?: number) => void, signal: AbortSignal) {
  const size = () => ({ width: frame.clientWidth, height: frame.clientHeight });
  const axis = { font: FONT, stroke: () => colour(frame, "quiet"), grid: { stroke: () => colour(frame, "line"), width: 1 }, ticks: { show: false } };
  const series = lines.map(({ tone, dashes, values }): uPlot.Series => {
    const stroke = () => colour(frame, `tone${tone}`);
    // A value between two gaps has no line, so it is drawn as a point.
    const lone = values.flatMap((value, at) => (value !== null && (values[at - 1] ?? values[at + 1] ?? null) === null ? [at] : []));
    return { stroke, width: dashes ? 1 : 1.5, dash: dashes && DASHES[dashes].map((length) => length * devicePixelRatio), points: { show: false, filter: () => lone, size: 5, fill: stroke } };
  });
  const options: uPlot.Options = {
    ...size(),
    padding: [8, 16, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
    scales: { y: { range: (_, __, most) => [0, 1.08 * Math.max(most ?? 0, unit.least)] } },
    axes: [
      { ...axis, size: 26, space: 64, values: (_, marks, __, ___, distance) => marks.map((time) => mark(time, distance)) },
      { ...axis, size: 72, space: 26, ...(unit.steps && { incrs: unit.steps }), values: (_, marks) => marks.map(unit.write) },
    ],
    series: [{}, ...series],
    hooks: { setCursor: [({ cursor }) => onPoint(cursor.idx ?? undefined)] },
  };
  const plot = new uPlot(options, [times, ...lines.map(({ values }) => values)], frame);
  const sizes = new ResizeObserver(() => plot.setSize(size()));
  sizes.observe(frame);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => plot.redraw(), { signal });
  signal.addEventListener("abort", () => (sizes.disconnect(), plot.destroy()));
  return (at?: number) => plot.setCursor({ left: at === undefined ? -10 : plot.valToPos(times[at]!, "x"), top: at === undefined ? -10 : 0 });
}

// Charts of the retained metrics, over the time span in the URL.
//
// Invariant: missing samples are gaps, and every value is also available as text. Charts load one after the other,
// because a browser opens only six connections to a server.

import { useRef, useState } from "preact/hooks";
import { moment, plain } from "../format";
import { type Route, pause, useTask } from "../hooks";
import type { ChartSpec, Query, Unit } from "../metrics";
import { type Span, type Values, isNotRetained, refreshDelay, series, spanOf, timesOf } from "../retained";
import { SpanField } from "./basics";

/** The maximum number of series in a chart, and the number of colours in style.css. */
const LINES = 10;

export type Line = { name: string; tone: number; dashes?: Query["dashes"]; values: Values };
type Measured = { times: number[]; lines: Line[] };
type Outcome = { span: Span; measured?: Measured; error?: Error };

async function measure({ queries }: ChartSpec, times: number[], signal: AbortSignal): Promise<Measured> {
  const responses = await Promise.all(queries.map(({ text }) => series(text, times, signal)));
  // A container's request and limit have the same colour as its usage.
  const subjects: string[] = [];
  const toneOf = (subject: string) => (subjects.includes(subject) ? subjects.indexOf(subject) : subjects.push(subject) - 1) % LINES;
  const lines = queries.flatMap(({ name = "", by, dashes }, at) =>
    responses[at]!.filter(({ values }) => values.some((value) => value !== null))
      .map(({ labels, values }) => ({ subject: plain((by && labels[by]) ?? ""), values }))
      .sort((one, other) => one.subject.localeCompare(other.subject, "en", { numeric: true }))
      .map(({ subject, values }) => ({ name: [subject, name].filter(Boolean).join(" "), tone: toneOf(subject || name), dashes, values })),
  );
  return { times, lines };
}

/** A grid of charts. With `isBrief` they are shorter, and are omitted if metrics retention is off. */
export function Charts({ route, title, of, isBrief }: { route: Route; title?: string; of: (span: Span) => ChartSpec[]; isBrief?: boolean }) {
  const span = spanOf(route);
  const specs = of(span);
  const [outcomes, setOutcomes] = useState<Record<string, Outcome>>({});
  useTask(
    async (signal) => {
      for (let isFirst = true; !signal.aborted; isFirst = false) {
        const [began, times] = [Date.now(), timesOf(span)];
        let isWaiting = document.hidden;
        for (const one of isFirst || !document.hidden ? specs : []) {
          const outcome: Outcome = await measure(one, times, signal).then((measured) => ({ span, measured }), (error) => ({ span, error }));
          if (signal.aborted) return;
          setOutcomes((old) => ({ ...old, [one.title]: outcome }));
          if (isNotRetained(outcome.error)) return;
          isWaiting ||= !outcome.measured?.lines.some(({ dashes }) => !dashes);
        }
        await pause(Math.max(refreshDelay(Date.now() - began), isWaiting ? 0 : Math.min(500 * span.step, 60_000)), signal);
      }
    },
    [JSON.stringify(specs), span],
  );
  if (Object.values(outcomes).some(({ error }) => isNotRetained(error))) return isBrief ? null : <p class="quiet">There are no charts: metrics retention is off.</p>;
  return (
    <section>
      <div class="controls">
        {title && <h2>{title}</h2>}
        <SpanField route={route} />
        {span.step > 60 && <span class="quiet">Resolution: {span.step / 60} minutes.</span>}
      </div>
      <div class={isBrief ? "charts brief" : "charts"}>
        {specs.map(({ title, unit }) => {
          const { measured, error }: Partial<Outcome> = outcomes[title]?.span === span ? outcomes[title] : {};
          if (measured?.lines.length) return <Chart key={title} title={title} unit={unit} {...measured} />;
          return (
            <figure key={title} aria-label={title}>
              <figcaption>{title}</figcaption>
              <p class={`blank ${error ? "bad" : measured ? "" : "loading"}`}>{error ? error.message : measured ? "No data in this time span, or no permission to read it." : "Loading …"}</p>
            </figure>
          );
        })}
      </div>
    </section>
  );
}

const MOVES: Record<string, number> = { ArrowLeft: -1, ArrowRight: 1, Home: -Infinity, End: Infinity };

function Chart({ title, unit, times, lines: all }: Measured & { title: string; unit: Unit }) {
  const [frame, point] = [useRef<HTMLDivElement>(null), useRef<(at?: number) => void>(null)];
  const [pointed, setPointed] = useState<number>();
  const [hidden, setHidden] = useState<string[]>([]);
  const [hasFailed, setFailed] = useState(false);
  const [lines, last] = [all.slice(0, LINES), times.length - 1];
  useTask(
    async (signal) => {
      const loaded = await import("./plot").catch(() => setFailed(true));
      // The element may be unmounted before the signal is aborted.
      if (!loaded || signal.aborted || !frame.current) return;
      point.current = loaded.draw(frame.current, times, lines.filter(({ name }) => !hidden.includes(name)), unit, setPointed, signal);
      point.current(pointed);
    },
    [all, hidden],
  );
  const move = (event: KeyboardEvent) => {
    if (!MOVES[event.key] || event.altKey) return;
    event.preventDefault();
    point.current?.(Math.max(0, Math.min(last, (pointed ?? last) + MOVES[event.key]!)));
  };
  return (
    <figure aria-label={title}>
      <figcaption>
        {title} <span class="quiet">{pointed === undefined ? "latest" : moment(1000 * times[pointed]!)}</span>
      </figcaption>
      {hasFailed ? (
        <p class="blank bad">The chart could not be loaded.</p>
      ) : (
        <div class="plot" ref={frame} tabIndex={0} role="img" aria-label={`${title} over time; the arrow keys choose a time`} onKeyDown={move} onBlur={() => point.current?.()} />
      )}
      <div class="legend">
        {lines.map(({ name, tone, dashes, values }) => {
          const [value = null, isShown] = [values[pointed ?? last], !hidden.includes(name)];
          return (
            <button key={name} aria-pressed={isShown} onClick={() => setHidden(isShown ? [...hidden, name] : hidden.filter((other) => other !== name))}>
              <i style={{ borderTop: `2px ${dashes ?? "solid"} var(--tone${tone})` }} />
              {name} <b>{value === null ? "no value" : unit.write(value)}</b>
            </button>
          );
        })}
        {all.length > LINES && <span class="quiet">and {all.length - LINES} more, not drawn</span>}
      </div>
    </figure>
  );
}

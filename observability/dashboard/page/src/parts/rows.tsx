// A virtualized table of any kind, with the server's columns. It scrolls through all objects, but loads only a window.
//
// Invariant: the server searches, filters and counts; the browser holds at most WINDOW rows.

import { useEffect, useRef, useState } from "preact/hooks";
import { type Parameters, json, withQuery } from "../api";
import { count } from "../format";
import { objectLink, useLoad } from "../hooks";
import { type Kind, type Resource, pathOf } from "../objects";
import { Show } from "./basics";

/** Height of a row, as in style.css. */
const ROW = 32;
/** The window moves by this many rows at a time, and begins one step above the first visible row. */
const STEP = 30;
const WINDOW = 4 * STEP;

type TableResponse = {
  columnDefinitions: { name: string; priority: number }[];
  rows?: { cells: unknown[]; object: Resource }[];
  metadata: { remainingItemCount?: number };
};

const GOOD = /^(Running|Ready|Bound|Active|Complete|Completed|Available)$/;
const BAD = /Err|BackOff|Failed|NotReady|Lost|Evicted|OOMKilled|Unknown|Invalid/;

export function Rows({ kind, namespace, filter }: { kind: Kind; namespace: string; filter: Parameters }) {
  const [wanted, setWanted] = useState(0);
  const frame = useRef<HTMLDivElement>(null);
  const selection = JSON.stringify([kind.id, namespace, filter]);
  useEffect(() => (frame.current?.scrollTo(0, 0), setWanted(0)), [selection]);
  const loaded = useLoad(`${selection} ${wanted}`, async (signal) => {
    // With resourceVersion 0 the server responds from its cache, even while there is no leader.
    const path = withQuery(pathOf(kind, namespace), { ...filter, resourceVersion: 0, limit: WINDOW, "pintle.offset": wanted });
    const response = await json<TableResponse>(path, { signal, accept: "application/json;as=Table;v=v1;g=meta.k8s.io" });
    if (!response.rows?.length && wanted > 0) setWanted(0);
    return { ...response, kind, offset: wanted };
  });
  return (
    <Show loaded={loaded}>
      {({ columnDefinitions, rows, metadata, kind, offset }) => {
        const after = metadata.remainingItemCount ?? 0;
        const total = offset + (rows?.length ?? 0) + after;
        const columns = columnDefinitions.map((column, at) => ({ ...column, at })).filter(({ name, priority }) => name !== "Name" && (priority === 0 || name === "Node"));
        const hasNamespace = kind.namespaced && !namespace;
        return (
          <>
            <p class="quiet" role="status" aria-busy={loaded.isStale}>
              {count(total, "object")}
            </p>
            <div class="rows" ref={frame} tabIndex={0} role="region" aria-label={kind.id} onScroll={(event) => setWanted(Math.max(0, Math.floor(event.currentTarget.scrollTop / ROW / STEP) - 1) * STEP)}>
              <table aria-rowcount={total + 1}>
                <thead>
                  <tr>
                    <th>Name</th>
                    {hasNamespace && <th>Namespace</th>}
                    {columns.map(({ name }) => (
                      <th>{name}</th>
                    ))}
                  </tr>
                </thead>
                <tbody>
                  <tr aria-hidden style={{ height: `${offset * ROW}px` }} />
                  {rows?.map(({ cells, object: { metadata } }, at) => (
                    <tr key={metadata.uid} aria-rowindex={offset + at + 2}>
                      <td>
                        <a href={objectLink(kind.id, metadata.namespace, metadata.name)}>{metadata.name}</a>
                      </td>
                      {hasNamespace && <td>{metadata.namespace}</td>}
                      {columns.map(({ name, at }) => {
                        const text = String(cells[at] ?? "");
                        return <td class={name !== "Status" ? "" : GOOD.test(text) ? "good" : BAD.test(text) ? "bad" : "warn"}>{text}</td>;
                      })}
                    </tr>
                  ))}
                  <tr aria-hidden style={{ height: `${after * ROW}px` }} />
                </tbody>
              </table>
            </div>
          </>
        );
      }}
    </Show>
  );
}

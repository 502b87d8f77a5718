// What happened, the newest first: the cluster's events, and changes of the leader.

import type { ComponentChildren } from "preact";
import { withQuery } from "../api";
import { clock, plain } from "../format";
import { type Place, amend, link, useJson } from "../hooks";
import { type ClusterEvent, type List, timeOf } from "../objects";
import { Badge, Field, NamespaceField, Reference, Show, Table } from "../parts/basics";
import { type Term, useMembers } from "./members";

type Happening = { time: number; isWarning: boolean; reason: string; about: ComponentChildren; text: string };

const PAGE = 200;

export const ofEvent = (event: ClusterEvent): Happening => ({
  time: timeOf(event),
  isWarning: event.type === "Warning",
  reason: event.reason,
  about: <Reference to={event.involvedObject} />,
  text: `${event.message ?? ""}${(event.count ?? 1) > 1 ? ` (${event.count} times)` : ""}`,
});

const ofTerm = ({ since, term, leader }: Term): Happening => ({
  time: since,
  isWarning: !leader,
  reason: leader ? "NewLeader" : "NoLeader",
  about: <a href={link("members")}>servers</a>,
  text: leader ? `${leader} leads in term ${term}` : "No server is known to lead",
});

export function Happenings({ all }: { all: Happening[] }) {
  if (!all.length) return <p class="quiet">No events. They are kept for an hour.</p>;
  return (
    <Table titles={["Time", "What", "Object", "Message"]}>
      {all
        .toSorted((one, other) => other.time - one.time)
        .map(({ time, isWarning, reason, about, text }) => (
          <tr>
            <td>{clock(time)}</td>
            <td>
              <Badge tone={isWarning ? "warn" : "none"}>{plain(reason ?? "")}</Badge>
            </td>
            <td>{about}</td>
            <td class="prose">{plain(text)}</td>
          </tr>
        ))}
    </Table>
  );
}

export function Timeline({ place }: { place: Place }) {
  const [namespace, search, onlyWarnings, offset] = [place.get("namespace"), place.get("search"), place.get("warnings") === "true", Number(place.get("offset")) || 0];
  const root = namespace ? `/api/v1/namespaces/${encodeURIComponent(namespace.replaceAll(".", "-"))}/events` : "/api/v1/events";
  const window = { limit: PAGE, "pintle.offset": offset, "pintle.order": "newest", "pintle.search": search };
  const events = useJson<List<ClusterEvent>>(withQuery(root, { ...window, resourceVersion: 0, fieldSelector: onlyWarnings && "type=Warning" }));
  const terms = useMembers().value?.terms ?? [];
  return (
    <>
      <div class="controls">
        <h1>Timeline</h1>
        <NamespaceField place={place} />
        <Field place={place} name="search" label="Name of the object" />
        <label>
          <input type="checkbox" checked={onlyWarnings} onChange={(event) => amend({ warnings: event.currentTarget.checked, offset: "" })} /> Warnings only
        </label>
      </div>
      <Show loaded={events}>
        {({ items, metadata }) => {
          const times = items.map(timeOf);
          const [first, last] = [metadata.remainingItemCount ? Math.min(...times) : 0, offset ? Math.max(...times) : Infinity];
          const leaders = search ? [] : terms.map(ofTerm).filter(({ time, isWarning }) => time >= first && time <= last && (isWarning || !onlyWarnings));
          return (
            <>
              <Happenings all={[...items.map(ofEvent), ...leaders]} />
              <div class="controls">
                {offset > 0 && <button onClick={() => amend({ offset: Math.max(0, offset - PAGE) })}>Newer</button>}
                {!!metadata.remainingItemCount && <button onClick={() => amend({ offset: offset + PAGE })}>Older</button>}
              </div>
            </>
          );
        }}
      </Show>
    </>
  );
}

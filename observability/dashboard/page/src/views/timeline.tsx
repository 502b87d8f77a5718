// Events, newest first: the retained ones, or those of the last hour if event retention is off.
//
// Invariant: a repeated event has one row per page, except that each occurrence of a server event has its own.

import type { ComponentChildren } from "preact";
import { json, withQuery } from "../api";
import { moment, plain } from "../format";
import { FIRST_PAGE, type Place, amend, link, useLoad, useSettled } from "../hooks";
import { type ClusterEvent, type List, timeOf } from "../objects";
import { Badge, Field, NamespaceField, Pager, Reference, Show, SpanField, Table } from "../parts/basics";
import { type Entry, having, isNotKept, matchers, millisecondsOf, page, quoted, rangeOf, restAfter, wordsOf } from "../records";
import { type Term, useMembers } from "./members";

type Happening = { time: number; isWarning: boolean; reason: string; about: ComponentChildren; text: string };
/** A page of events, the time range that it covers, and the pagination buttons. */
type Found = { all: Happening[]; first: number; last: number; ways: ComponentChildren; isKept: boolean };
type Told = Pick<ClusterEvent, "type" | "reason" | "message" | "count">;

const PAGE = 200;
/** Retained lines per page. This is more than its rows, because each repetition of an event is a line. */
const KEPT_PAGE = 300;
/** Milliseconds within which two equal lines are one event. */
const TWICE = 2000;

const happening = (time: number, { type, reason, message, count }: Told, about: ClusterEvent["involvedObject"]): Happening => ({
  time,
  isWarning: type === "Warning",
  reason,
  about: <Reference to={about} />,
  text: `${message ?? ""}${(count ?? 1) > 1 ? ` (${count} times)` : ""}`,
});

export const ofEvent = (event: ClusterEvent) => happening(timeOf(event), event, event.involvedObject);

function parsed(line: string): (Told & ClusterEvent["involvedObject"]) | undefined {
  try {
    return { kind: "", name: "", ...JSON.parse(line) };
  } catch {
    return undefined;
  }
}

/** Returns the last state of each event. A line is an earlier state if the next matching one has a higher count. */
function ofEntries(entries: Entry[]): Happening[] {
  const next = new Map<string, { time: number; count: number }>();
  return entries.toReversed().flatMap(({ at, line }) => {
    const event = parsed(line);
    if (!event) return [];
    const [time, count, key] = [millisecondsOf(at), event.count || 1, JSON.stringify([event.kind, event.namespace, event.name, event.reason, event.message])];
    const later = next.get(key);
    next.set(key, { time, count });
    const isOfServers = event.kind === "Namespace" && event.name === "kube-system";
    const isTold = later && ((count < later.count && !isOfServers) || (count === later.count && later.time - time < TWICE));
    return isTold ? [] : [happening(time, isOfServers ? { ...event, count: 1 } : event, event)];
  });
}

/** A row for a time without a leader. No event can be written then, so only the responding server knows of it. */
const ofVacancy = ({ since }: Term): Happening => ({
  // Events have a resolution of one second, and the next leader's event must sort above this row.
  time: since - (since % 1000),
  isWarning: true,
  reason: "NoLeader",
  about: <a href={link("members")}>servers</a>,
  text: "No leader is known",
});

export function Happenings({ all, none }: { all: Happening[]; none: string }) {
  if (!all.length) return <p class="quiet">{none}</p>;
  return (
    <Table titles={["Time", "Reason", "Object", "Message"]}>
      {all
        .toSorted((one, other) => other.time - one.time)
        .map(({ time, isWarning, reason, about, text }) => (
          <tr>
            <td>{moment(time)}</td>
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

const onlyWarnings = (place: Place) => place.get("warnings") === "true";

async function kept(place: Place, signal: AbortSignal): Promise<Found> {
  const warnings = onlyWarnings(place) ? ` |= ${quoted('"type":"Warning"')}` : "";
  const query = `{${matchers({ job: "events", namespace: place.get("namespace").trim() })}}${warnings}${having(wordsOf(place.get("search")))}`;
  const { entries, older, newer } = await page(query, place, KEPT_PAGE, signal);
  const { start, end } = rangeOf(place);
  return { all: ofEntries(entries), first: millisecondsOf(BigInt(older ?? start)), last: millisecondsOf(BigInt(newer ?? end)), ways: <Pager older={older} newer={newer} />, isKept: true };
}

async function recent(place: Place, signal: AbortSignal): Promise<Found> {
  const [namespace, offset] = [place.get("namespace"), Number(place.get("offset")) || 0];
  const root = namespace ? `/api/v1/namespaces/${encodeURIComponent(namespace.replaceAll(".", "-"))}/events` : "/api/v1/events";
  const window = { limit: PAGE, "pintle.offset": offset, "pintle.order": "newest", "pintle.search": place.get("search") };
  const { items, metadata } = await json<List<ClusterEvent>>(withQuery(root, { ...window, resourceVersion: 0, fieldSelector: onlyWarnings(place) && "type=Warning" }), { signal });
  const times = items.map(timeOf);
  const ways = (
    <>
      {offset > 0 && <button onClick={() => amend({ offset: Math.max(0, offset - PAGE) })}>Newer</button>}
      {!!metadata.remainingItemCount && <button onClick={() => amend({ offset: offset + PAGE })}>Older</button>}
    </>
  );
  return { all: items.map(ofEvent), first: metadata.remainingItemCount ? Math.min(...times) : 0, last: offset ? Math.max(...times) : Infinity, ways, isKept: false };
}

async function find(place: Place, signal: AbortSignal): Promise<Found> {
  const found = await kept(place, signal).catch((error) => (isNotKept(error) ? undefined : Promise.reject(error)));
  if (!found) return recent(place, signal);
  if (found.all.length || place.get("before") || place.get("after")) return found;
  // A server that retains logs but not events returns an empty result, not 404.
  return recent(place, signal).then((live) => (live.all.length ? { ...live, isKept: true } : found), () => found);
}

export function Timeline({ place }: { place: Place }) {
  const asked = useSettled(place);
  const found = useLoad(JSON.stringify(asked.all), (signal) => find(asked, signal), restAfter);
  const terms = useMembers().value?.terms ?? [];
  const vacancies = asked.get("search") || asked.get("namespace") ? [] : terms.filter(({ leader }) => !leader).map(ofVacancy);
  return (
    <>
      <div class="controls">
        <h1>Timeline</h1>
        {found.value?.isKept === false ? <span class="quiet">The last hour: event retention is off.</span> : <SpanField place={place} />}
        <NamespaceField place={place} />
        <Field place={place} name="search" label={found.value?.isKept === false ? "Name of the object" : "Name or words"} />
        <label>
          <input type="checkbox" checked={onlyWarnings(place)} onChange={(event) => amend({ warnings: event.currentTarget.checked, ...FIRST_PAGE })} /> Warnings only
        </label>
      </div>
      <Show loaded={found}>
        {({ all, first, last, ways }) => (
          <>
            <Happenings all={[...all, ...vacancies.filter(({ time }) => time >= first && time <= last)]} none="No events in this time span that you may read." />
            <div class="controls">{ways}</div>
          </>
        )}
      </Show>
    </>
  );
}

// The moments that a restore can go back to, from the servers' catalogue.

import { moment, span } from "../format";
import { useJson } from "../hooks";
import { Table } from "./basics";

type Interval = { history: string; from: string; to: string; isEstimated: boolean };
type Catalogue = { intervals: Interval[]; inBucket: Interval[] | null };
type Period = { from: number; to: number; isGap: boolean };

/** The intervals that are longer than a moment, merged, and the gaps between them. */
function periods(intervals: Interval[]): Period[] {
  const result: Period[] = [];
  for (const interval of intervals) {
    const from = Date.parse(interval.from);
    const to = Date.parse(interval.to);
    if (from >= to) continue;

    const last = result[result.length - 1];
    if (last && from <= last.to) {
      last.to = Math.max(last.to, to);
      continue;
    }
    if (last) result.push({ from: last.to, to: from, isGap: true });
    result.push({ from, to, isGap: false });
  }
  return result;
}

function bucketSentence({ inBucket }: Catalogue): string {
  if (!inBucket) return "Backups are only on the servers' own disks.";
  if (!inBucket.length) return "The bucket has no backup yet.";
  return `The bucket has everything up to ${moment(Math.max(...inBucket.map(({ to }) => Date.parse(to))))}.`;
}

/** Shows nothing to a user who may not read the catalogue. */
export function Restorable() {
  const catalogue = useJson<Catalogue>("/pintle/v1/cluster/restorable", 15000).value;
  if (!catalogue) return null;

  const all = periods(catalogue.intervals);
  return (
    <>
      <h2>Restorable moments</h2>
      <p>
        {!all.length && (catalogue.intervals.length ? "Only the moments of backups can be restored. " : "No moment can be restored yet. ")}
        {bucketSentence(catalogue)}
      </p>
      {!!all.length && (
        <>
          <div class="ribbon" aria-hidden>
            {all.map(({ from, to, isGap }) => (
              <span class={isGap ? "nobody" : "s1"} style={{ flexGrow: to - from }}>
                &nbsp;
              </span>
            ))}
          </div>
          <Table titles={["From", "To", "Duration", "Restorable"]}>
            {all
              .map(({ from, to, isGap }) => (
                <tr>
                  <td>{moment(from)}</td>
                  <td>{moment(to)}</td>
                  <td>{span(to - from)}</td>
                  <td class={isGap ? "bad" : ""}>{isGap ? "no" : "yes"}</td>
                </tr>
              ))
              .reverse()}
          </Table>
        </>
      )}
    </>
  );
}

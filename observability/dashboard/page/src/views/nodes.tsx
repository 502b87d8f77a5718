// The nodes, a hundred per page, with their requested and used resources.

import { json, withQuery } from "../api";
import { quantity, bytes, cores, count } from "../format";
import { type Route, updateRoute, objectLink, useJson, useLoad } from "../hooks";
import type { List, Resource } from "../objects";
import { Badge, Bar, Field, Show, Table } from "../parts/basics";

type Load = { cpu: number; memory: number; pods: number };
type Window = { total: number; rows: { name: string; isReady: boolean; isCordoned: boolean; allocatable: Load; requested: Load | null }[] };

const PAGE = 100;

export function Nodes({ route }: { route: Route }) {
  const offset = Number(route.get("offset")) || 0;
  const nodes = useJson<Window>(withQuery("/pintle/v1/nodes", { search: route.get("search"), offset }));
  // Only the agents of the visible nodes are queried.
  const names = nodes.value?.rows.map(({ name }) => name).join() ?? "";
  const path = withQuery("/apis/metrics.k8s.io/v1beta1/nodes", { labelSelector: `kubernetes.io/hostname in (${names})` });
  const used = useLoad(names, async (signal) => (names ? (await json<List<Resource & { usage: Record<string, string> }>>(path, { signal })).items : []), 15_000);
  const usage = new Map(used.value?.map(({ metadata, usage }) => [metadata.name, usage]));
  const bar = (part: number | undefined, whole: number, write: (value: number) => string) => (
    <td>{part !== undefined && !isNaN(part) && <Bar part={part} whole={whole} text={`${write(part)} of ${write(whole)}`} />}</td>
  );
  return (
    <>
      <div class="controls">
        <h1>Nodes</h1>
        <Field route={route} name="search" label="Name" />
      </div>
      <Show loaded={nodes}>
        {({ total, rows }) => (
          <>
            <div class="controls">
              <span class="quiet" role="status">
                {count(total, "node")}
              </span>
              {offset > 0 && <button onClick={() => updateRoute({ offset: Math.max(0, offset - PAGE) })}>Previous</button>}
              {offset + rows.length < total && <button onClick={() => updateRoute({ offset: offset + PAGE })}>Next</button>}
            </div>
            <Table titles={["Name", "State", "Pods", "CPU requested", "CPU used", "Memory requested", "Memory used"]}>
              {rows.map(({ name, isReady, isCordoned, allocatable, requested }) => (
                <tr key={name}>
                  <td>
                    <a href={objectLink("nodes", "", name)}>{name}</a>
                  </td>
                  <td>
                    <Badge tone={isReady ? "good" : "bad"}>{isReady ? "ready" : "not ready"}</Badge> {isCordoned && <Badge tone="warn">cordoned</Badge>}
                  </td>
                  {bar(requested?.pods, allocatable.pods, String)}
                  {bar(requested?.cpu, allocatable.cpu, cores)}
                  {bar(quantity(usage.get(name)?.cpu ?? ""), allocatable.cpu, cores)}
                  {bar(requested?.memory, allocatable.memory, bytes)}
                  {bar(quantity(usage.get(name)?.memory ?? ""), allocatable.memory, bytes)}
                </tr>
              ))}
            </Table>
          </>
        )}
      </Show>
    </>
  );
}

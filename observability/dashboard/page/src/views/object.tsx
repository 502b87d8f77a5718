// One object: its status and diagnosis, YAML, events and field managers; also charts, logs and a shell if it has pods.

import type { ComponentChildren } from "preact";
import { useContext } from "preact/hooks";
import { type Parameters, ApiError, request, withQuery } from "../api";
import { plain, since } from "../format";
import { Kinds, type Route, link, objectLink, useJson, useLoad } from "../hooks";
import { ofNode, ofPod, ofWorkload } from "../metrics";
import { type ClusterEvent, type Fields, type Kind, type List, PODS, type Resource, WORKLOADS, pathOf, selectorOf, workloadOf } from "../objects";
import { Reference, Show, Table } from "../parts/basics";
import { Charts } from "../parts/charts";
import { Drain } from "../parts/drain";
import { RetainedLogsLink, Logs, SOURCES } from "../parts/logs";
import { Rollout } from "../parts/rollout";
import { Rows } from "../parts/rows";
import { Terminal } from "../parts/terminal";
import { EXPLAINED, Why } from "../parts/why";
import { EventTable, ofEvent } from "./timeline";

type Shown = { kind: Kind; object: Resource; path: string; route: Route };

const hasPods = ({ kind, object }: Shown) => EXPLAINED.includes(kind.id) && kind.id !== "persistentvolumeclaims" && selectorOf(object) !== "";

const isWorkload = ({ kind }: Shown) => WORKLOADS.includes(kind.id);

/** Returns the filter that selects a pod's or workload's lines in the retained logs. */
function logFilterOf({ kind, object }: Shown): Parameters {
  if (kind.id === "pods") return { namespace: object.metadata.namespace, pod: object.metadata.name };
  const { namespace, name, prefix, isPart } = workloadOf(kind, object);
  return { namespace, workload: name, pod: isPart && `${prefix}*` };
}

/** The tabs: name in the URL, title, whether an object has the tab, and its content. */
const TABS: [string, string, (shown: Shown) => boolean, (shown: Shown) => ComponentChildren][] = [
  ["", "Overview", () => true, (shown) => <Overview {...shown} />],
  ["charts", "Charts", ({ kind }) => kind.id === "pods", ({ object, route }) => <Charts route={route} of={(span) => ofPod(object.metadata.namespace!, object.metadata.name, span)} />],
  ["charts", "Charts", ({ kind }) => kind.id === "nodes", ({ object, route }) => <Charts route={route} of={(span) => ofNode(object.metadata.name, span)} />],
  ["charts", "Charts", isWorkload, ({ kind, object, route }) => <Charts route={route} of={(span) => ofWorkload(workloadOf(kind, object), span)} />],
  ["logs", "Logs", ({ kind }) => kind.id === "cronjobs.batch", (shown) => <RetainedLogsLink filter={logFilterOf(shown)} />],
  ["logs", "Logs", hasPods, (shown) => <WorkloadLogs {...shown} />],
  ["logs", "Logs", ({ kind }) => kind.id === "pods", (shown) => <Logs pods={[shown.object]} total={1} route={shown.route} logFilter={logFilterOf(shown)} />],
  ["terminal", "Terminal", ({ kind }) => kind.id === "pods", ({ object }) => <Terminal pod={object} />],
  ["events", "Events", () => true, (shown) => <Events {...shown} />],
  ["yaml", "YAML", () => true, (shown) => <Yaml {...shown} />],
  ["fields", "Field managers", () => true, (shown) => <Managers {...shown} />],
];

export function ObjectView({ route }: { route: Route }) {
  const kinds = useContext(Kinds);
  const kind = kinds.find(({ id }) => id === route.get("kind"));
  if (!kind || !route.get("name")) return <p class={kinds.length ? "quiet" : "loading"}>{kinds.length ? "The server has no such kind." : "Loading …"}</p>;
  return <Found kind={kind} route={route} />;
}

function Found({ kind, route }: { kind: Kind; route: Route }) {
  const [namespace, name] = [route.get("namespace"), route.get("name")];
  const path = pathOf(kind, namespace, name);
  const loaded = useJson<Resource>(path, 2000);
  const isGone = loaded.error instanceof ApiError && loaded.error.code === 404;
  return (
    <>
      <p class="quiet">
        <a href={link("objects", { kind: kind.id, namespace })}>{kind.name}</a> {namespace && `in ${namespace}`}
      </p>
      <h1>{name}</h1>
      <Show loaded={loaded}>
        {(object) => {
          const shown = { kind, object, path, route };
          const tabs = TABS.filter(([, , applies]) => applies(shown));
          const current = tabs.find(([tab]) => tab === route.get("tab")) ?? tabs[0]!;
          return (
            <>
              <nav class="tabs" aria-label="Tabs of the object">
                {tabs.map((one) => (
                  <a href={objectLink(kind.id, namespace, name, { tab: one[0] })} aria-current={one === current ? "page" : undefined}>
                    {one[1]}
                  </a>
                ))}
              </nav>
              {current[3](shown)}
            </>
          );
        }}
      </Show>
      {isGone && <DeletedObject kind={kind} namespace={namespace} name={name} route={route} />}
    </>
  );
}

/**
 * The retained data of a deleted object. The owner of a ReplicaSet or Job is unknown by then, so its pods are matched
 * by name.
 */
function DeletedObject({ kind, namespace, name, route }: { kind: Kind; namespace: string; name: string; route: Route }) {
  const filter = kind.id === "pods" ? { pod: name } : ["replicasets.apps", "jobs.batch"].includes(kind.id) ? { pod: `${name}-*` } : WORKLOADS.includes(kind.id) && { workload: name };
  return (
    <>
      <p class="names">
        {filter && <RetainedLogsLink filter={{ namespace, ...filter }} />}
        <a href={link("timeline", { namespace, search: name, span: "2w" })}>Show its events</a>
      </p>
      {kind.id === "pods" && <Charts route={route} title="While it ran" of={(span) => ofPod(namespace, name, span)} isBrief />}
    </>
  );
}

function Overview(shown: Shown) {
  const { kind, object, path } = shown;
  const { name, namespace = "", labels = {}, ownerReferences = [], creationTimestamp } = object.metadata;
  const conditions: Record<string, string>[] = Array.isArray(object.status?.conditions) ? object.status.conditions : [];
  const pods = kind.id === "nodes" ? { fieldSelector: `spec.nodeName=${name}` } : hasPods(shown) && { labelSelector: selectorOf(object) };
  const facts: [string, ComponentChildren[]][] = [
    ["Age", [since(creationTimestamp)]],
    ["Owners", ownerReferences.map((owner) => <Reference to={{ ...owner, namespace }} />)],
    ["Node", kind.id === "pods" && object.spec.nodeName ? [<Reference to={{ kind: "Node", name: object.spec.nodeName }} />] : []],
    ["Labels", Object.entries(labels).map((pair) => <a href={link("objects", { kind: kind.id, namespace, labels: pair.join("=") })}>{pair.join("=")}</a>)],
  ];
  return (
    <>
      {EXPLAINED.includes(kind.id) && <Why kind={kind.id} namespace={namespace} name={name} />}
      {kind.id === "nodes" && <Drain node={object} path={path} />}
      <dl>
        {facts.filter(([, values]) => values.length).map(([title, values]) => [<dt>{title}</dt>, <dd class="names">{values}</dd>])}
      </dl>
      {kind.id === "deployments.apps" && <Rollout deployment={object} path={path} />}
      {pods && (
        <section>
          <h2>Pods</h2>
          <Rows kind={PODS} namespace={namespace} filter={pods} />
        </section>
      )}
      {conditions.length > 0 && (
        <section>
          <h2>Conditions</h2>
          <Table titles={["Type", "Status", "Reason", "Message"]}>
            {conditions.map((condition) => (
              <tr>
                {["type", "status", "reason", "message"].map((field) => (
                  <td class={field === "message" ? "prose" : ""}>{plain(String(condition?.[field] ?? ""))}</td>
                ))}
              </tr>
            ))}
          </Table>
        </section>
      )}
    </>
  );
}

function WorkloadLogs(shown: Shown) {
  const { object, route } = shown;
  const logFilter = isWorkload(shown) ? logFilterOf(shown) : { namespace: object.metadata.namespace };
  const pods = useJson<List>(withQuery(pathOf(PODS, object.metadata.namespace), { labelSelector: selectorOf(object), limit: SOURCES, "pintle.offset": 0 }));
  return <Show loaded={pods}>{({ items, metadata }) => <Logs pods={items} total={items.length + (metadata.remainingItemCount ?? 0)} route={route} logFilter={logFilter} />}</Show>;
}

function Events({ kind, object }: Shown) {
  const { namespace, name, uid } = object.metadata;
  // Agents put the node's name into the uid field of their events.
  const fieldSelector = kind.id === "nodes" ? `involvedObject.kind=Node,involvedObject.name=${name}` : `involvedObject.uid=${uid}`;
  const path = withQuery(namespace ? `/api/v1/namespaces/${namespace}/events` : "/api/v1/events", { fieldSelector, limit: 100, "pintle.offset": 0, "pintle.order": "newest" });
  return <Show loaded={useJson<List<ClusterEvent>>(path)}>{({ items }) => <EventTable all={items.map(ofEvent)} none="No events in the last hour. The Timeline has older ones." />}</Show>;
}

function Yaml({ path }: Shown) {
  const text = useLoad(path, async (signal) => (await request(path, { signal, accept: "application/yaml" })).text());
  // The managers have a tab of their own.
  return <Show loaded={text}>{(yaml) => <pre tabIndex={0}>{plain(yaml.replace(/^ {2}managedFields:\n(?: {2}[- ].*\n)+/m, ""))}</pre>}</Show>;
}

/** Returns the paths of a manager's fields, such as `spec.containers[name=web].image`. */
function paths(fields: Fields, above = ""): string[] {
  const below = Object.entries(fields).filter(([field]) => field !== ".");
  if (!below.length) return [above.replace(/^\./, "")];
  return below.flatMap(([field, more]) => {
    const [form, name] = [field[0], field.slice(2)];
    const step = form === "f" ? `.${name}` : `[${form === "k" ? Object.entries(JSON.parse(name)).map((pair) => pair.join("=")) : name}]`;
    return paths(more, above + step);
  });
}

function Managers({ object }: Shown) {
  const managers = object.metadata.managedFields ?? [];
  if (!managers.length) return <p class="quiet">This object has no managed fields.</p>;
  return (
    <>
      {managers.map(({ manager, operation, subresource, time, fieldsV1 }) => (
        <section>
          <h2>{manager}</h2>
          <p class="quiet">{[operation, subresource, time && `${since(time)} ago`].filter(Boolean).join(", ")}</p>
          <pre>{plain(paths(fieldsV1 ?? {}).join("\n"))}</pre>
        </section>
      ))}
    </>
  );
}

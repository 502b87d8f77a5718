// The start view: a one-line summary, alerts, failure tolerance, why pods are waiting, and the load of all nodes.

import { withQuery } from "../api";
import { count } from "../format";
import { type Route, link, objectLink, useJson } from "../hooks";
import { ofCluster } from "../metrics";
import { type Alert, Alerts, toneOf, useAlerts } from "../parts/alerts";
import { Badge, Bar, NamespaceField, Show, type Tone } from "../parts/basics";
import { Charts } from "../parts/charts";
import { Why } from "../parts/why";
import { type Membership, quorum, useMembers } from "./members";

type Trouble = { namespace: string; pod: string; reason: string; count: number; isStarting: boolean };
type Overview = {
  pods: { total: number; ready: number; succeeded: number; starting: number; groups: number; troubles: Trouble[] } | null;
  nodes: { total: number; ready: number; unready: string[] } | null;
};

/** The number of problems that are diagnosed here; the rest only in their pod's view. */
const EXPLAINED = 6;

function verdict({ pods, nodes }: Overview, alerts: Alert[], membership?: Membership): [Tone, string] {
  const servers = membership && quorum(membership);
  if (membership && !membership.leader) return ["bad", "The cluster has no leader: nothing can be changed, but pods keep running."];
  const failing = pods ? pods.total - pods.ready - pods.succeeded - pods.starting : 0;
  const wrong = [
    servers?.unreachable.length && `${count(servers.unreachable.length, "server")} unreachable`,
    servers?.alarms.length && `${count(servers.alarms.length, "store alarm")}`,
    nodes && nodes.ready < nodes.total && `${count(nodes.total - nodes.ready, "node")} not ready`,
    failing && `${count(failing, "pod")} failing`,
  ].filter(Boolean);
  // Most alerts duplicate what is already counted.
  if (!wrong.length && alerts.length) wrong.push(count(alerts.length, "alert"));
  if (wrong.length) return [toneOf(alerts), `The cluster is available, with ${new Intl.ListFormat("en").format(wrong as string[])}.`];
  if (!pods) return ["none", "You may not list these pods. Enter a namespace in which you have that permission."];
  return ["good", membership && nodes ? "The cluster is healthy." : "Everything that you can see is healthy."];
}

const Tile = ({ title, to, part, whole, word }: { title: string; to: string; part: number; whole: number; word: string }) => (
  <a class="tile" href={to}>
    <h2>{title}</h2>
    <Bar part={part} whole={whole} tone={part < whole ? "warn" : "good"} text={`${part.toLocaleString("en")} of ${whole.toLocaleString("en")} ${word}`} />
  </a>
);

export function Health({ route }: { route: Route }) {
  const namespace = route.get("namespace");
  const overview = useJson<Overview>(withQuery("/pintle/v1/overview", { namespace }));
  const membership = useMembers().value;
  const servers = membership && quorum(membership);
  const alerts = useAlerts();
  return (
    <>
      {!overview.value && <Alerts />}
      <Show loaded={overview}>
        {({ pods, nodes }) => {
          const [tone, sentence] = verdict({ pods, nodes }, alerts, membership);
          return (
            <>
              <div class={`note ${tone}`}>
                <h1>{sentence}</h1>
                {servers && <p>{servers.sentence}</p>}
              </div>
              <Alerts />
              <div class="tiles">
                {membership && servers && <Tile title="Servers" to={link("members")} part={membership.members.length - servers.unreachable.length} whole={membership.members.length} word="reachable" />}
                {nodes && <Tile title="Nodes" to={link("nodes")} part={nodes.ready} whole={nodes.total} word="ready" />}
                {pods && <Tile title="Pods" to={link("objects", { kind: "pods", namespace })} part={pods.ready} whole={pods.total - pods.succeeded} word="ready" />}
              </div>
              {!!nodes?.unready.length && <p class="names">Not ready: {nodes.unready.map((name) => <a href={objectLink("nodes", "", name)}>{name}</a>)}</p>}
            </>
          );
        }}
      </Show>
      <div class="controls">
        <h2>Why pods are waiting</h2>
        <NamespaceField route={route} />
      </div>
      {overview.value?.pods?.groups === 0 && <p class="quiet">No pods are waiting.</p>}
      {overview.value?.pods?.troubles.map(({ namespace, pod, reason, count: pods, isStarting }, at) => (
        <article class="trouble" key={`${namespace}/${pod}`}>
          <p>
            <Badge tone={isStarting ? "none" : "bad"}>{reason}</Badge> <a href={objectLink("pods", namespace, pod)}>{`${namespace}/${pod}`}</a>
            {pods > 1 && <span class="quiet"> and {(pods - 1).toLocaleString("en")} more like it</span>}
          </p>
          {at < EXPLAINED && <Why kind="pod" namespace={namespace} name={pod} isBrief />}
        </article>
      ))}
      {(overview.value?.pods?.groups ?? 0) > (overview.value?.pods?.troubles.length ?? 0) && <p class="quiet">There are more. Enter a namespace to see them.</p>}
      {overview.value?.nodes && <Charts route={route} title="All nodes" of={ofCluster} isBrief />}
    </>
  );
}

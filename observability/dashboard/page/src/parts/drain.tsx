// Cordons and drains a node as kubectl does: with evictions, which disruption budgets may reject.
//
// Invariant: nothing is forced. Pods that no controller would recreate stay, and leaving the view stops the drain.

import { useState } from "preact/hooks";
import { Refusal, json, patch, request, withQuery } from "../api";
import { count } from "../format";
import { pause, useTask } from "../hooks";
import { type List, PODS, type Resource, pathOf } from "../objects";
import { Problem } from "./basics";

const controllerOf = (pod: Resource) => pod.metadata.ownerReferences?.find((owner) => owner.controller)?.kind;

/** Evicts the evictable pods, and waits until they are gone. */
async function drain(node: string, say: (text: string) => void, signal: AbortSignal) {
  while (!signal.aborted) {
    const { items } = await json<List>(withQuery("/api/v1/pods", { fieldSelector: `spec.nodeName=${node},status.phase!=Succeeded,status.phase!=Failed` }), { signal });
    const going = items.filter((pod) => ![undefined, "DaemonSet", "Node"].includes(controllerOf(pod)));
    if (!going.length) {
      const alone = items.filter((pod) => !controllerOf(pod)).map((pod) => pod.metadata.name);
      return say(alone.length ? `Drained, except for pods without a controller: ${alone.join(", ")}.` : "Drained.");
    }
    let refused = "";
    for (const { metadata } of going.filter((pod) => !pod.metadata.deletionTimestamp)) {
      const body = { apiVersion: "policy/v1", kind: "Eviction", metadata: { name: metadata.name, namespace: metadata.namespace } };
      await request(`${pathOf(PODS, metadata.namespace, metadata.name)}/eviction`, { method: "POST", body, signal }).catch((error) => {
        if (!(error instanceof Refusal) || ![404, 429].includes(error.code)) throw error;
        if (error.code === 429) refused = ` ${metadata.name}: ${error.message}`;
      });
    }
    say(`Draining: ${count(going.length, "pod")} left.${refused}`);
    await pause(1000, signal);
  }
}

export function Drain({ node, path }: { node: Resource; path: string }) {
  const [round, setRound] = useState(0);
  const [said, setSaid] = useState("");
  const [error, setError] = useState<Error>();
  const { name } = node.metadata;
  const cordon = (unschedulable: boolean) => (setError(undefined), patch(path, { spec: { unschedulable } }));
  useTask(
    (signal) => {
      setSaid(round ? "Draining …" : "");
      if (round) cordon(true).then(() => drain(name, setSaid, signal)).catch((error) => signal.aborted || (setSaid(""), setError(error)));
    },
    [round],
  );
  const isCordoned = node.spec.unschedulable === true;
  const question = `Evict the pods of ${name}? The data in their emptyDir volumes will be lost.`;
  return (
    <>
      <div class="controls">
        <button onClick={() => (setRound(0), cordon(!isCordoned).catch(setError))}>{isCordoned ? "Uncordon" : "Cordon"}</button>
        <button onClick={() => confirm(question) && setRound(round + 1)}>Drain</button>
        <span role="status">{said}</span>
      </div>
      <Problem error={error} />
    </>
  );
}

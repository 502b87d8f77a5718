// The server's diagnosis of an object, as `pintle why` prints it.

import { withQuery } from "../api";
import { plain } from "../format";
import { objectLink, useJson } from "../hooks";
import { Reference, Show } from "./basics";

type Subject = { kind: string; namespace: string; name: string };
type Explanation = {
  verdict: "fine" | "waiting" | "broken";
  steps: { about: Subject; text: string }[];
  sentence: string;
  next: string;
  log: { pod: string; container: string; previous: boolean } | null;
  unread: string[];
};

export const EXPLAINED = [
  "pods",
  "services",
  "persistentvolumeclaims",
  "namespaces",
  "nodes",
  "jobs.batch",
  ...["deployments", "statefulsets", "daemonsets", "replicasets"].map((resource) => `${resource}.apps`),
];

const TONES = { fine: "good", waiting: "warn", broken: "bad" };

export function Why({ kind, namespace, name, isBrief }: Subject & { isBrief?: boolean }) {
  const loaded = useJson<Explanation>(withQuery("/pintle/v1/why", { kind, namespace, name }), isBrief ? 10_000 : undefined);
  return (
    <Show loaded={loaded}>
      {({ verdict, steps, sentence, next, log, unread }) => (
        <div class={isBrief ? "why" : `why note ${TONES[verdict]}`}>
          <p class="cause">{plain(sentence)}</p>
          {next && <p>{plain(next)}</p>}
          {log && (
            <a href={objectLink("pods", steps.findLast((step) => step.about.namespace)?.about.namespace, log.pod, { tab: "logs", container: log.container, previous: log.previous })}>
              Log of {log.pod}
            </a>
          )}
          {!isBrief && verdict !== "fine" && (
            <ol class="quiet">
              {steps.map(({ about, text }, at) => (
                <li>
                  {JSON.stringify(steps[at - 1]?.about) !== JSON.stringify(about) && <Reference to={about} />} {plain(text)}
                </li>
              ))}
              {unread.map((text) => (
                <li>Not read: {text}</li>
              ))}
            </ol>
          )}
        </div>
      )}
    </Show>
  );
}

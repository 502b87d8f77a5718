// The objects of any kind, including custom resources.

import { useContext } from "preact/hooks";
import { Kinds, type Route, updateRoute } from "../hooks";
import { Field, NamespaceField } from "../parts/basics";
import { Rows } from "../parts/rows";

export function Objects({ route }: { route: Route }) {
  const kinds = useContext(Kinds);
  const kind = kinds.find(({ id }) => id === route.get("kind"));
  return (
    <>
      <div class="controls">
        <select aria-label="Kind" value={kind?.id} onChange={(event) => updateRoute({ kind: event.currentTarget.value })}>
          {kinds.map(({ id }) => id).sort().map((id) => (
            <option key={id}>{id}</option>
          ))}
        </select>
        {kind?.namespaced && <NamespaceField route={route} />}
        <Field route={route} name="search" label="Name" />
        <Field route={route} name="labels" label="Labels: app=web" />
      </div>
      {kind ? (
        <Rows kind={kind} namespace={route.get("namespace")} filter={{ "pintle.search": route.get("search"), labelSelector: route.get("labels") }} />
      ) : (
        <p class={kinds.length ? "quiet" : "loading"}>{kinds.length ? "The server has no such kind." : "Loading …"}</p>
      )}
    </>
  );
}

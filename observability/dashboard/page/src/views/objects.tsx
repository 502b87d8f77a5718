// The objects of any kind, including custom resources.

import { useContext } from "preact/hooks";
import { Kinds, type Place, amend } from "../hooks";
import { Field, NamespaceField } from "../parts/basics";
import { Rows } from "../parts/rows";

export function Objects({ place }: { place: Place }) {
  const kinds = useContext(Kinds);
  const kind = kinds.find(({ id }) => id === place.get("kind"));
  return (
    <>
      <div class="controls">
        <select aria-label="Kind" value={kind?.id} onChange={(event) => amend({ kind: event.currentTarget.value })}>
          {kinds.map(({ id }) => id).sort().map((id) => (
            <option key={id}>{id}</option>
          ))}
        </select>
        {kind?.namespaced && <NamespaceField place={place} />}
        <Field place={place} name="search" label="Name" />
        <Field place={place} name="labels" label="Labels: app=web" />
      </div>
      {kind ? (
        <Rows kind={kind} namespace={place.get("namespace")} filter={{ "pintle.search": place.get("search"), labelSelector: place.get("labels") }} />
      ) : (
        <p class={kinds.length ? "quiet" : "loading"}>{kinds.length ? "The server has no such kind." : "Loading …"}</p>
      )}
    </>
  );
}

// The store's keys as folders, and the diffs between the versions of a key.

import { base64url, withQuery } from "../api";
import { bytes, count, difference, plain } from "../format";
import { type Route, link, useJson } from "../hooks";
import { Show, Table } from "../parts/basics";

type Folder = { entries: { key: string; name: string; count?: number; revision?: number }[]; from: string | null };
type Version = { revision: number; version: number; bytes: number; text: string | null };

/** Lines of context around a change. */
const CONTEXT = 3;

export function Keys({ route }: { route: Route }) {
  const key = route.all.key ?? base64url("/registry/");
  const raw = key === "-" ? "" : atob(key.replaceAll("-", "+").replaceAll("_", "/"));
  const parts = raw.match(/[^/]*\/|[^/]+$/g) ?? [];
  const readable = (part: string) => plain(new TextDecoder().decode(Uint8Array.from(part, (one) => one.charCodeAt(0))));
  return (
    <>
      <h1 class="path">
        <a href={link("keys", { key: "-" })}>Store</a>{" "}
        {parts.map((part, at) => (
          <a href={link("keys", { key: base64url(parts.slice(0, at + 1).join("")), history: at === parts.length - 1 && route.get("history") })}>{readable(part)}</a>
        ))}
      </h1>
      {route.get("history") ? <History key={key} of={key} /> : <Entries folder={base64url(raw)} from={route.get("from")} />}
    </>
  );
}

function Entries({ folder, from }: { folder: string; from: string }) {
  return (
    <Show loaded={useJson<Folder>(withQuery("/pintle/v1/keys", { key: folder, from }), 10_000)}>
      {({ entries, from }) => (
        <>
          <Table titles={["Key", "Contains", "Changed at revision"]}>
            {entries.map(({ key, name, count: keys, revision }) => (
              <tr key={key}>
                <td>
                  <a href={link("keys", { key, history: keys === undefined })}>{plain(name) || "(this key)"}</a>
                </td>
                <td>{keys !== undefined && count(keys, "key")}</td>
                <td>{revision}</td>
              </tr>
            ))}
          </Table>
          {from && <a href={link("keys", { key: folder || "-", from })}>More</a>}
        </>
      )}
    </Show>
  );
}

function lines({ text, bytes: size }: Version): string[] {
  if (text === null) return [`(${bytes(size)} of binary data, such as an encrypted object)`];
  try {
    return JSON.stringify(JSON.parse(text), null, 2).split("\n");
  } catch {
    return text.split("\n");
  }
}

function History({ of }: { of: string }) {
  return (
    <Show loaded={useJson<{ versions: Version[] }>(withQuery("/pintle/v1/key", { key: of }), 5000)}>
      {({ versions }) =>
        !versions.length ? (
          <p class="quiet">There is no such key.</p>
        ) : (
          <>
            <details open={versions.length === 1}>
              <summary>Current value, at revision {versions[0]!.revision}</summary>
              <pre tabIndex={0}>{plain(lines(versions[0]!).join("\n"))}</pre>
            </details>
            {versions.slice(0, -1).map((version, at) => {
              const changes = difference(lines(versions[at + 1]!), lines(version));
              const near = changes.filter((_, at) => changes.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).some(({ sign }) => sign !== " "));
              return (
                <section key={version.revision}>
                  <h2>Changed at revision {version.revision}</h2>
                  <pre>{near.map(({ sign, line }) => (sign === "+" ? <ins>+{plain(line)}</ins> : sign === "-" ? <del>-{plain(line)}</del> : <span> {plain(line)}</span>))}</pre>
                </section>
              );
            })}
            {versions.at(-1)!.version > 1 && <p class="quiet">Earlier versions are not shown, or have been compacted.</p>}
          </>
        )
      }
    </Show>
  );
}

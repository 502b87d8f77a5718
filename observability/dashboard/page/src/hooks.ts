// What views share: the place in the address, and loading that repeats.
//
// Always holds: a view that is left, or a tab that is hidden, asks the server nothing.

import { createContext } from "preact";
import { useEffect, useState } from "preact/hooks";
import { type Parameters, Refusal, json, withQuery } from "./api";
import type { Kind } from "./objects";

export const Kinds = createContext<Kind[]>([]);

/** All that says what is shown stands in the address, so that it can be passed on. */
export type Place = { view: string; get: (name: string) => string; all: Record<string, string> };

function readPlace(): Place {
  const [, view = "", query = ""] = /^#\/([^?]*)\??(.*)/.exec(location.hash) ?? [];
  const parameters = new URLSearchParams(query);
  return { view, get: (name) => parameters.get(name) ?? "", all: Object.fromEntries(parameters) };
}

export function usePlace(): Place {
  const [place, setPlace] = useState(readPlace);
  useEffect(() => {
    const follow = () => setPlace(readPlace());
    addEventListener("hashchange", follow);
    follow();
    return () => removeEventListener("hashchange", follow);
  }, []);
  return place;
}

export const link = (view: string, parameters: Parameters = {}) => withQuery(`#/${view}`, parameters);

export const objectLink = (kind: string, namespace: string | undefined, name: string, more: Parameters = {}) =>
  link("object", { kind, namespace, name, ...more });

/** Changes parameters of the present place, without a step for the browser's back button. */
export function amend(parameters: Parameters) {
  const { view, all } = readPlace();
  history.replaceState(null, "", link(view, { ...all, ...parameters }));
  dispatchEvent(new Event("hashchange"));
}

/** For `amend`: another filter begins at its first page. */
export const FIRST_PAGE = { offset: "", before: "", after: "" };

export type Loaded<T> = { value?: T; error?: Error; isStale?: boolean };

const REFRESH = 3000;

export const pause = (milliseconds: number, signal: AbortSignal) =>
  new Promise<void>((resolve) => {
    const end = () => (clearTimeout(timer), signal.removeEventListener("abort", end), resolve());
    const timer = setTimeout(end, milliseconds);
    signal.addEventListener("abort", end);
  });

/** Runs `work` until the view is left or one of `keys` changes. */
export function useTask(work: (signal: AbortSignal) => unknown, keys: unknown[]) {
  useEffect(() => {
    const stop = new AbortController();
    work(stop.signal);
    return () => stop.abort();
  }, keys);
}

/** Milliseconds without a key after which typing counts as done. */
const TYPING = 200;

/** The place once it has stopped changing, for searches that are too costly to start at every key. */
export function useSettled(place: Place): Place {
  const [settled, setSettled] = useState(place);
  useTask((signal) => pause(TYPING, signal).then(() => signal.aborted || setSettled(place)), [place]);
  return settled;
}

/**
 * Loads now, and again `every` so many milliseconds, which may depend on those that loading took; once if that is 0. While a new `key` is loaded, the old
 * value stays, marked as stale.
 */
export function useLoad<T>(key: string, load: (signal: AbortSignal) => Promise<T>, every: number | ((took: number) => number) = REFRESH): Loaded<T> {
  const [state, setState] = useState<Loaded<T> & { key?: string }>({});
  useTask(
    async (signal) => {
      for (let isFirst = true; !signal.aborted; isFirst = false) {
        const began = Date.now();
        if (isFirst || !document.hidden) {
          try {
            const value = await load(signal);
            if (!signal.aborted) setState({ key, value });
            if (!every) return;
          } catch (caught) {
            const error = caught as Error;
            // What was known stays in sight while servers are away, but not after they said no.
            const isAway = error instanceof Refusal && (error.code === 0 || error.code === 429 || error.code >= 500);
            if (!signal.aborted) setState((old) => ({ key, error, value: isAway && old.key === key ? old.value : undefined }));
          }
        }
        await pause(typeof every === "number" ? every || REFRESH : every(Date.now() - began), signal);
      }
    },
    [key],
  );
  return { ...state, isStale: state.key !== key };
}

export const useJson = <T>(path: string, every?: number) => useLoad(path, (signal) => json<T>(path, { signal }), every);

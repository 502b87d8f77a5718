// The firing alerts. The shell loads them once for all views, along with the servers' disk usage and the last backup.

import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { count, plain, since } from "../format";
import { Badge } from "./basics";

export type Alert = { name: string; severity: "critical" | "warning"; since: number; message: string; next: string };
export type AlertsResponse = { alerts: Alert[]; servers: { name: string; disk: { size: number; available: number } | null }[]; lastBackup: number | null };

/** Undefined if the user may not read the alerts. */
export const AlertsContext = createContext<AlertsResponse | undefined>(undefined);

/** The number of alerts that are shown; the rest are collapsed. */
const SHOWN = 4;

const isCritical = ({ severity }: Alert) => severity === "critical";
export const toneOf = (alerts: Alert[]) => (alerts.some(isCritical) ? "bad" : "warn");

export const useAlerts = () => useContext(AlertsContext)?.alerts ?? [];

export function AlertMark() {
  const alerts = useAlerts();
  return alerts.length ? <> <Badge tone={toneOf(alerts)}>{count(alerts.length, "alert")}</Badge></> : null;
}

export function Alerts() {
  const notes = useAlerts()
    .toSorted((one, other) => +isCritical(other) - +isCritical(one))
    .map((alert) => (
      <article class={`note ${toneOf([alert])}`} aria-label={alert.name}>
        <p>
          <Badge tone={toneOf([alert])}>{alert.severity}</Badge> <span class="cause">{plain(alert.message)}</span>{" "}
          <span class="quiet">
            {alert.name}, for {since(alert.since)}
          </span>
        </p>
        <p>{plain(alert.next).split("`").map((part, at) => (at % 2 ? <code>{part}</code> : part))}</p>
      </article>
    ));
  return (
    <>
      {notes.slice(0, SHOWN)}
      {notes.length > SHOWN && (
        <details class="more">
          <summary>{count(notes.length - SHOWN, "more alert")}</summary>
          {notes.slice(SHOWN)}
        </details>
      )}
    </>
  );
}

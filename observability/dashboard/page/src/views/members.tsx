// The servers: the leader, each server's lag, the last backup, their charts, the restorable moments, and earlier leaders.

import { useContext } from "preact/hooks";
import { bytes, count, moment, since, span } from "../format";
import { type Route, useJson } from "../hooks";
import { ofServers } from "../metrics";
import { AlertsContext } from "../parts/alerts";
import { Badge, Show, Table } from "../parts/basics";
import { Charts } from "../parts/charts";
import { Restorable } from "../parts/restorable";

type Member = { name: string; address: string; isVoter: boolean; state: { term: number; applied: number; databaseBytes: number; errors: string[] } | null };
export type Term = { since: number; term: number; leader: string | null };
export type Membership = { asked: string; leader: string | null; members: Member[]; terms: Term[] };

export const useMembers = () => useJson<Membership>("/pintle/v1/members", 2000);

/** Summarizes how many more servers may fail, which are unreachable, and their alarms. */
export function quorum({ members }: Membership) {
  const voters = members.filter((member) => member.isVoter);
  const majority = Math.floor(voters.length / 2) + 1;
  const spare = voters.filter((member) => member.state).length - majority;
  const sentence =
    spare > 0
      ? `${count(spare, "server")} may fail without losing the quorum.`
      : spare < 0
        ? `${count(-spare, "more server")} must come back for a quorum of ${majority}.`
        : voters.length === 1
          ? "There is only one server: if it fails, nothing can be changed."
          : "If one more server fails, nothing can be changed.";
  return { sentence, unreachable: members.filter((member) => !member.state), alarms: members.flatMap((member) => member.state?.errors ?? []) };
}

export function Members({ route }: { route: Route }) {
  const alerts = useContext(AlertsContext);
  const free = (name: string) => {
    const disk = alerts?.servers.find((server) => server.name === name)?.disk;
    return disk && `${bytes(disk.available)} of ${bytes(disk.size)}`;
  };
  return (
    <Show loaded={useMembers()}>
      {(membership) => {
        const { asked, leader, members, terms } = membership;
        const furthest = Math.max(...members.map(({ state }) => state?.applied ?? 0));
        const lasted = (at: number) => (terms[at + 1]?.since ?? Date.now()) - terms[at]!.since;
        const colour = (name: string | null) => (name ? `s${members.findIndex((member) => member.name === name) % 3}` : "nobody");
        return (
          <>
            <h1>{leader ? `${leader} is the leader` : "There is no leader"}</h1>
            <p>{quorum(membership).sentence}</p>
            {alerts && <p>{alerts.lastBackup ? `The last backup was saved ${since(alerts.lastBackup)} ago (${moment(alerts.lastBackup)}).` : "No backup is known."}</p>}
            <Table titles={["Server", "Role", "Term", "Entries behind", "Database", "Free disk", "Address"]}>
              {members.map(({ name, address, isVoter, state }) => (
                <tr>
                  <td>{name}</td>
                  <td>
                    <Badge tone={!state ? "bad" : name === leader ? "good" : "none"}>{!state ? "unreachable" : name === leader ? "leader" : isVoter ? "follower" : "learner"}</Badge>
                    {state?.errors.map((error) => <Badge tone="bad">{error}</Badge>)}
                  </td>
                  <td>{state?.term}</td>
                  <td>{state && furthest - state.applied}</td>
                  <td>{state && bytes(state.databaseBytes)}</td>
                  <td>{free(name)}</td>
                  <td>{address}</td>
                </tr>
              ))}
            </Table>
            <Charts route={route} title="Charts" of={ofServers} />
            <Restorable />
            <h2>Leaders since {asked} started</h2>
            <div class="ribbon" aria-hidden>
              {terms.map(({ leader }, at) => (
                <span class={colour(leader)} style={{ flexGrow: lasted(at) }}>
                  {leader}
                </span>
              ))}
            </div>
            <Table titles={["Since", "Term", "Leader", "Duration"]}>
              {terms
                .map(({ since, term, leader }, at) => (
                  <tr>
                    <td>{moment(since)}</td>
                    <td>{term}</td>
                    <td class={leader ? "" : "bad"}>{leader ?? "none"}</td>
                    <td>{span(lasted(at))}</td>
                  </tr>
                ))
                .reverse()}
            </Table>
          </>
        );
      }}
    </Show>
  );
}

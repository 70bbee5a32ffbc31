import { useQuery } from "../host/useQuery";
import { answeringHosts } from "../model/cluster";
import { type GuestList, unprotectedOf } from "../model/guests";
import { CommandButtons } from "./CommandButtons";
import { StateText } from "./Icon";
import { Card } from "./patternfly";
import { useSession } from "./session";
import { Table } from "./Table";
import { capitalised } from "./wording";

const POLL_MS = 20_000;

function useGuests(host: string | undefined) {
  const args = host ? ["guest", "list", "--node", host] : null;
  return { host, ...useQuery<GuestList>(args, { everyMs: POLL_MS }) };
}

export function UnprotectedGuests() {
  const { cluster, tasks } = useSession();
  const [first, second] = answeringHosts(cluster);
  const lists = [useGuests(first), useGuests(second)];
  const rows = unprotectedOf(lists.map((it) => it.data)).map(({ domain, node, state, disks }) => ({
    key: `${node} ${domain}`,
    cells: [
      <b>{domain}</b>,
      <StateText tone={state === "running" ? "success" : "neutral"}>
        {capitalised(state)}
      </StateText>,
      node,
      <span class="lines">
        {disks.map((it) => (
          <code key={it.target}>{it.source ?? it.target}</code>
        ))}
      </span>,
    ],
    commands: tasks.some(
      (it) => it.state === "running" && it.kind.endsWith("protect") && it.command.includes(domain),
    ) ? (
      <span class="subtle">Being protected</span>
    ) : (
      <CommandButtons variant="primary" commands={[{ kind: "protect", domain, on: node }]} />
    ),
  }));
  return (
    <>
      {rows.length > 0 && (
        <Card
          title="Unprotected guests"
          actions={<span class="subtle">They do not fail over.</span>}
        >
          <Table head={["Guest", "State", "Host", "Disks"]} rows={rows} />
        </Card>
      )}
      {/* No alarm: a host that has only services needs no libvirt. */}
      {lists.map(
        ({ host, failure }) =>
          failure && (
            <p key={host} class="subtle" title={failure.error.why}>
              Unprotected guests of {host} are not listed: {failure.error.what}
            </p>
          ),
      )}
    </>
  );
}

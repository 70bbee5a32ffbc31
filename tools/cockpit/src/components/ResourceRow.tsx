import { useState } from "preact/hooks";

import { resourceCommands } from "../model/commands";
import { bytes, count } from "../model/format";
import type { Replica, Resource } from "../model/resources";
import type { DiskState } from "../model/status";
import type { Sample } from "../model/traffic";
import { CommandButtons } from "./CommandButtons";
import { Glyph, StateText, type Tone } from "./Icon";
import { Button, Label } from "./patternfly";
import { ReplicationCell } from "./ReplicationCell";
import { ResourceDetails } from "./ResourceDetails";

const DISK_TONES: Record<DiskState, Tone> = {
  UpToDate: "success",
  Consistent: "warning",
  Outdated: "warning",
  Inconsistent: "warning",
  Attaching: "info",
  Detaching: "info",
  Diskless: "danger",
  Failed: "danger",
  DUnknown: "neutral",
};

interface Props {
  resource: Resource;
  hosts: string[];
  samples: Sample[];
}

export function ResourceRow({ resource, hosts, samples }: Props) {
  const [isExpanded, setExpanded] = useState(false);
  const { name, sizeBytes, replicas } = resource;
  return (
    <tbody aria-label={name}>
      <tr>
        <th scope="row">
          <Button
            variant="plain"
            isSmall
            label={`Details of ${name}`}
            isExpanded={isExpanded}
            onClick={() => setExpanded(!isExpanded)}
          >
            <Glyph shape={isExpanded ? "expanded" : "collapsed"} />
          </Button>
          <span class="lines">
            <b>{name}</b>
            {sizeBytes !== null && <span class="subtle">{bytes(sizeBytes)}</span>}
          </span>
        </th>
        <td>
          <Consumer resource={resource} />
        </td>
        {hosts.map((host) => (
          <td key={host} data-host={host}>
            <ReplicaCell replica={replicas.find((it) => it.node === host)} />
          </td>
        ))}
        <td class="replication">
          <ReplicationCell resource={resource} />
        </td>
        <td class="commands">
          <CommandButtons commands={resourceCommands(resource)} />
        </td>
      </tr>
      {isExpanded && (
        <tr>
          <td class="details" colSpan={hosts.length + 4}>
            <ResourceDetails resource={resource} samples={samples} />
          </td>
        </tr>
      )}
    </tbody>
  );
}

function Consumer({ resource }: { resource: Resource }) {
  const { guest, clients, primary, suspended, demoted, replication } = resource;
  const isStopped = demoted || replication.kind === "down";
  return (
    <span class="lines">
      {guest && <span>{guest.domain}</span>}
      {guest && <span class="subtle">{guest.state.replaceAll("-", " ")}</span>}
      {!guest && clients > 0 && <span>{count(clients, "NBD client")}</span>}
      {!guest && clients === 0 && primary !== null && <span class="subtle">No client</span>}
      {suspended !== null && <StateText tone="danger">I/O held ({suspended})</StateText>}
      {primary === null && suspended === null && (
        <StateText tone={isStopped ? "neutral" : "danger"}>
          {isStopped ? "Stopped" : "No known Primary"}
        </StateText>
      )}
    </span>
  );
}

function ReplicaCell({ replica }: { replica: Replica | undefined }) {
  const { role = "Unknown", disk = "DUnknown" } = replica ?? {};
  return (
    <span class="lines">
      {role === "Primary" ? <Label color="blue">Primary</Label> : <span class="role">{role}</span>}
      {disk !== "DUnknown" && <StateText tone={DISK_TONES[disk]}>{disk}</StateText>}
    </span>
  );
}

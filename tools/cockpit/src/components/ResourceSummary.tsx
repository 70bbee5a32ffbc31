import { bytes } from "../model/format";
import type { Replica, Resource } from "../model/resources";
import type { LastVerify } from "../model/status";
import type { Sample } from "../model/traffic";
import { Charts } from "./Charts";
import { StateText } from "./Icon";

export function ResourceDetails({ resource, samples }: { resource: Resource; samples: Sample[] }) {
  const { name, protocol, prefer, guest, remark, lastVerify, replicas } = resource;
  const facts = Object.entries({
    Protocol: protocol,
    "Preferred host": prefer,
    "Last verify": lastVerify && verifyResult(lastVerify),
    [guest?.service ? "Service" : "Guest"]: guest?.why,
    Note: remark,
  });
  return (
    <div class="columns">
      <dl>
        {[...replicas]
          .sort((a, b) => a.node.localeCompare(b.node))
          .map((replica) => (
            <Disks key={replica.node} replica={replica} />
          ))}
        {facts
          .filter(([, value]) => value)
          .map(([term, value]) => (
            <div key={term}>
              <dt>{term}</dt>
              <dd>{value}</dd>
            </div>
          ))}
      </dl>
      <Charts samples={samples} loadOf={(sample) => sample.resources.get(name)} />
    </div>
  );
}

function Disks({ replica: { node, volumes } }: { replica: Replica }) {
  return (
    <div>
      <dt>Disks on {node}</dt>
      <dd class="lines">
        {volumes.length === 0 && "unknown"}
        {volumes.map(({ volume, disk_path, disk_error }) => (
          <span key={volume} class="lines">
            <code>{disk_path ?? "none"}</code>
            {disk_error !== null && <StateText tone="danger">{disk_error}</StateText>}
          </span>
        ))}
      </dd>
    </div>
  );
}

function verifyResult(verify: LastVerify): string {
  const { ended, why, differing_bytes, unreadable_bytes, repaired_bytes } = verify;
  const findings = [
    why !== "done" && `ended early (${why ?? "no reason given"})`,
    differing_bytes > 0 && `${bytes(differing_bytes)} differ`,
    unreadable_bytes > 0 && `${bytes(unreadable_bytes)} unreadable`,
    repaired_bytes > 0 && `${bytes(repaired_bytes)} repaired`,
  ].filter(Boolean);
  const result = findings.join(", ") || "no differences";
  return ended === null ? result : `${new Date(ended).toLocaleString()}: ${result}`;
}

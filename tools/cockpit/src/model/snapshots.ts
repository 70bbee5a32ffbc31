// Joins the hosts' copies of each snapshot, from `twinadm snapshot list`.

export type Consistency = "filesystem" | "crash";

export interface SnapshotCopy {
  name: string;
  node: string;
  unix_millis: number;
  consistency: Consistency;
  state: "ready" | "filling" | "invalid" | "incomplete";
  volumes: { used_percent?: number | null }[];
}

export interface SnapshotList {
  snapshots: SnapshotCopy[];
  away: string[];
}

export interface Snapshot extends Pick<SnapshotCopy, "name" | "unix_millis" | "consistency"> {
  copies: SnapshotCopy[];
  /** A rollback needs a usable copy on one host. */
  isUsable: boolean;
}

/** The newest first. `all` is in the order of creation, which the times may contradict. */
export function snapshotsOf(all: SnapshotCopy[]): Snapshot[] {
  return [...new Map(all.map((it) => [it.name, it])).values()]
    .map(({ name, unix_millis, consistency }) => {
      const copies = all.filter((it) => it.name === name);
      const usable = copies.filter((it) => it.state === "ready" || it.state === "filling");
      return { name, unix_millis, consistency, copies, isUsable: usable.length > 0 };
    })
    .reverse();
}

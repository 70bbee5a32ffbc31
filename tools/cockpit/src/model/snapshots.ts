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
  /** A rollback needs a usable copy on one host, and no other snapshot of that name. */
  isUsable: boolean;
}

/** The newest first. `all` is in the order of creation, which the times may contradict. */
export function snapshotsOf(all: SnapshotCopy[]): Snapshot[] {
  return [...new Map(all.map((it) => [it.name, it])).values()]
    .map(({ name, unix_millis, consistency }) => {
      const copies = all.filter((it) => it.name === name);
      const usable = copies.filter((it) => it.state === "ready" || it.state === "filling");
      const isUsable = usable.length > 0 && usable.every((it) => it.unix_millis === unix_millis);
      return { name, unix_millis, consistency, copies, isUsable };
    })
    .reverse();
}

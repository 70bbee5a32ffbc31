// What the hosts have decided about a resource, from `twinadm history` and `twinadm why`.

export interface HistoryEntry {
  unix_millis: number;
  kind: string;
  view: number | null;
  by: string | null;
  text: string;
}

export interface History {
  entries: HistoryEntry[];
}

export interface Why {
  summary: string;
  preconditions: { name: string; met: boolean | null; text: string }[];
  placement: { text: string } | null;
  guest: { why: string | null; failed: string | null; rules?: string[] } | null;
  help: string[];
}

/** The entries of both hosts, the newest first. Both record each view, and the earlier record has its time. */
export function timelineOf(histories: (History | null)[]): HistoryEntry[] {
  return histories
    .flatMap((it) => it?.entries ?? [])
    .sort((a, b) => a.unix_millis - b.unix_millis)
    .filter(
      (entry, at, all) =>
        entry.kind !== "view" ||
        all.findIndex((it) => it.kind === "view" && it.view === entry.view) === at,
    )
    .reverse();
}

// The guests that would not survive their host, from `twinadm guest list`.

export interface Guest {
  domain: string;
  state: string;
  resource: string | null;
  disks: { target: string; source: string | null }[];
}

export interface GuestList {
  node: string;
  guests: Guest[];
}

export function unprotectedOf(lists: (GuestList | null)[]): (Guest & { node: string })[] {
  return lists
    .flatMap((list) => list?.guests.map((it) => ({ ...it, node: list.node })) ?? [])
    .filter((it) => it.resource === null)
    .sort((a, b) => a.domain.localeCompare(b.domain, "en", { numeric: true }));
}

/** The guest's page in cockpit-machines, which has its screen. */
export function screenPath(domain: string): string {
  return `/machines#/vm?name=${encodeURIComponent(domain)}&connection=system`;
}

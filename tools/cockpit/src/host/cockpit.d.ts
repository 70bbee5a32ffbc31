// The parts of Cockpit's base1/cockpit.js that the page uses. index.html loads it.

declare namespace cockpit {
  interface SpawnOptions {
    /** `out` merges stderr into the output; `message` puts it into the error. */
    err: "out" | "message" | "ignore";
    superuser: "try";
  }

  interface ProcessError {
    problem: string | null;
    exit_status: number | null;
    message: string;
  }

  interface Process extends PromiseLike<string> {
    stream(handler: (chunk: string) => void): Process;
    close(problem: string): void;
  }

  interface SuperuserProxy {
    /** `init`, `none`, or the name of the way in which the session has become root. */
    Current?: string;
    addEventListener(type: "changed", handler: () => void): void;
    wait(handler: () => void): void;
  }

  type EventType = "visibilitychange" | "locationchanged";

  const hidden: boolean;
  const location: { path: string[] };
  /** The installed pages, from manifests.js. */
  const manifests: Record<string, object> | undefined;

  function spawn(args: string[], options: SpawnOptions): Process;
  function addEventListener(type: EventType, handler: () => void): void;
  function removeEventListener(type: EventType, handler: () => void): void;
  function jump(path: string): void;
  function user(): PromiseLike<{ id: number }>;
  function dbus(
    name: null,
    options: { bus: "internal" },
  ): { proxy(name: "cockpit.Superuser", path: "/superuser"): SuperuserProxy };
}

// Keeps the state current. `events2` makes a change show at once; counters, progress and the states of the other
// nodes cause no events, so all nodes are polled too.

import type { Input } from "../model/state.ts";
import { reachableFrom } from "../model/topology.ts";
import { fetchStatus, watchEvents } from "./twinadm.ts";

const POLL_MS = 2_000;

/** A burst of events causes one round of requests. */
const SETTLE_MS = 150;

export class Monitor {
  /** Each node has one request at most, so a node that hangs delays no other. The local one is `undefined`. */
  private readonly asked = new Set<string | undefined>();
  /** Whether something changed while the local node was being asked, so that its answer may be out of date. */
  private isOutdated = false;
  private stopEvents: (() => void) | null = null;
  private settling: number | null = null;
  private isStopped = false;
  private readonly timer: number;
  private readonly dispatch: (input: Input) => void;

  constructor(dispatch: (input: Input) => void) {
    this.dispatch = dispatch;
    this.timer = window.setInterval(this.tick, POLL_MS);
    cockpit.addEventListener("visibilitychange", this.refresh);
    void this.askLocal();
  }

  stop(): void {
    this.isStopped = true;
    window.clearInterval(this.timer);
    cockpit.removeEventListener("visibilitychange", this.refresh);
    this.stopEvents?.();
  }

  /** Asks all nodes soon. */
  readonly refresh = (): void => {
    this.settling ??= window.setTimeout(() => {
      this.settling = null;
      this.isOutdated = this.asked.has(undefined);
      if (!cockpit.hidden) void this.askLocal();
    }, SETTLE_MS);
  };

  private readonly tick = (): void => {
    if (cockpit.hidden) return;
    this.dispatch({ kind: "tick", atMs: performance.now() });
    void this.askLocal();
  };

  private async askLocal(): Promise<void> {
    const answer = await this.ask();
    if (!answer) return;
    if (this.isOutdated) this.refresh();
    this.dispatch({ kind: "local", answer, atMs: performance.now() });
    if (!answer.ok) return;
    this.stopEvents ??= watchEvents(this.refresh, () => (this.stopEvents = null));
    for (const node of reachableFrom(answer.status)) void this.askRemote(node);
  }

  private async askRemote(node: string): Promise<void> {
    const answer = await this.ask(node);
    if (answer) this.dispatch({ kind: "remote", node, answer, atMs: performance.now() });
  }

  private async ask(node?: string) {
    if (this.asked.has(node)) return null;
    this.asked.add(node);
    const answer = await fetchStatus(node);
    this.asked.delete(node);
    return this.isStopped ? null : answer;
  }
}

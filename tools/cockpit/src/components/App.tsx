// Connects the page to the host, and chooses what it shows.

import { useEffect, useReducer, useRef, useState } from "preact/hooks";

import { Monitor } from "../host/monitor";
import { watchPrivileges } from "../host/privileges";
import { run } from "../host/twinadm";
import { reduceJobs } from "../model/jobs";
import { reduce } from "../model/state";
import { Jobs } from "./Jobs";
import { Overview } from "./Overview";
import { Loading, Unavailable } from "./Unavailable";

export function App() {
  const [state, dispatch] = useReducer(reduce, { kind: "loading" });
  const [jobs, dispatchJob] = useReducer(reduceJobs, []);
  const [isAdmin, setAdmin] = useState<boolean | null>(null);
  const monitor = useRef<Monitor | null>(null);
  const lastJob = useRef(0);

  useEffect(() => watchPrivileges(setAdmin), []);
  useEffect(() => {
    // Before this is known, Cockpit may still be gaining root, and `twinadm` would be refused.
    if (isAdmin === null) return;
    const started = (monitor.current = new Monitor(dispatch));
    return () => started.stop();
  }, [isAdmin]);

  async function start(args: string[]) {
    const id = ++lastJob.current;
    dispatchJob({ kind: "start", id, args });
    const failure = await run(args, (lines) => dispatchJob({ kind: "output", id, lines }));
    dispatchJob({ kind: "end", id, failure });
    monitor.current?.refresh();
  }

  return (
    <main>
      {state.kind === "loading" && <Loading />}
      {state.kind === "failed" && <Unavailable failure={state.failure} />}
      {state.kind === "live" && (
        <Overview
          reports={state.reports}
          samples={state.traffic.samples}
          isAdmin={isAdmin === true}
          onRun={(args) => void start(args)}
        />
      )}
      <Jobs jobs={jobs} onDismiss={(id) => dispatchJob({ kind: "dismiss", id })} />
    </main>
  );
}

// The output of commands, in a corner, so that their effect can be watched.

import { commandLine } from "../model/commands";
import type { Job } from "../model/jobs";
import { ErrorText, Prose } from "./ErrorText";
import { Glyph } from "./Icon";
import { Alert, Button } from "./patternfly";

const TONES = { running: "info", done: "success", failed: "danger" } as const;

export function Jobs({ jobs, onDismiss }: { jobs: Job[]; onDismiss: (id: number) => void }) {
  return (
    <section class="jobs" aria-label="Commands" aria-live="polite">
      {jobs.map((job) => (
        <JobAlert key={job.id} job={job} onDismiss={() => onDismiss(job.id)} />
      ))}
    </section>
  );
}

function JobAlert({ job, onDismiss }: { job: Job; onDismiss: () => void }) {
  const { args, lines, outcome } = job;
  const isBusy = outcome.kind === "running";
  const dismiss = !isBusy && (
    <Button variant="plain" label="Dismiss" onClick={onDismiss}>
      <Glyph shape="close" />
    </Button>
  );
  const title = <code>{commandLine(args)}</code>;
  const isExplained = lines.some((it) => it.kind === "error");
  return (
    <Alert tone={TONES[outcome.kind]} title={title} isBusy={isBusy} action={dismiss}>
      {lines.map((line, index) =>
        line.kind === "message" ? (
          <p key={index}>
            <Prose text={line.text} />
          </p>
        ) : (
          <ErrorText key={index} error={line.error} />
        ),
      )}
      {outcome.kind === "failed" && !isExplained && <ErrorText error={outcome.failure.error} />}
    </Alert>
  );
}

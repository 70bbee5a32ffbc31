import type { ErrorReport } from "../model/output";

export function ErrorText({ error: { id, what, why, next } }: { error: ErrorReport }) {
  return (
    <>
      <p>
        <Prose text={why === "" ? what : `${what}: ${why}`} /> <span class="subtle">{id}</span>
      </p>
      <NextSteps steps={next} />
    </>
  );
}

export function NextSteps({ steps }: { steps: string[] }) {
  return (
    <>
      {steps.map((step) => (
        <p key={step}>
          <b>Next step:</b> <Prose text={step} />
        </p>
      ))}
    </>
  );
}

/** A sentence of the daemon, in which backquotes mark commands and keys. */
export function Prose({ text }: { text: string }) {
  const parts = text.split(/`([^`]+)`/);
  return <>{parts.map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part))}</>;
}

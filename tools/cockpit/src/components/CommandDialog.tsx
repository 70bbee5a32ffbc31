// Asks for what a command needs, and shows the command and its effect before it runs.

import { useLayoutEffect, useRef, useState } from "preact/hooks";

import { useQuery } from "../host/useQuery";
import {
  blockingGuest,
  type Command,
  commandLine,
  type Invocation,
  invocationOf,
  planOf,
} from "../model/commands";
import { fieldsOf, isValid, nameToType, type Values } from "../model/forms";
import { Answered } from "./Answered";
import { Alert, Button, TextField } from "./patternfly";
import { useSession } from "./session";
import { wordingOf } from "./wording";

/** No plan is made of half a word. */
const TYPING_MS = 500;

interface Props {
  command: Command;
  onRun: (invocation: Invocation) => void;
  onClose: () => void;
}

export function CommandDialog({ command, onRun, onClose }: Props) {
  const { cluster } = useSession();
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const [entered, setEntered] = useState<Values>({});
  const [typed, setTyped] = useState("");

  const fields = fieldsOf(command);
  const values: Values = {};
  for (const { key, initial } of fields) values[key] = (entered[key] ?? initial ?? "").trim();
  const isFilled = fields.every((it) => isValid(it, values));
  const invocation = invocationOf(command, cluster, values);
  const blocking = blockingGuest(command, cluster);
  const isPossible = isFilled && blocking === null;
  const planned = isPossible ? planOf(command, values) : null;
  const plan = useQuery<{ would: string[] }>(planned, { settleMs: TYPING_MS });
  const name = nameToType(command, values);
  const isReady =
    isPossible && (name === null || typed === name) && (!planned || plan.data !== null);

  const { button, title, effect, loss } = wordingOf(command);
  // Closing it, unlike removing it, returns the focus to the button that opened it.
  const close = () => dialog.current?.close();
  const confirm = () => {
    close();
    onRun(invocation);
  };
  const onEnter = isReady ? confirm : undefined;
  return (
    <dialog ref={dialog} class="pf-v6-c-modal-box" aria-label={title} onClose={onClose}>
      <header class="pf-v6-c-modal-box__header">
        <h2 class="pf-v6-c-modal-box__title">{title}?</h2>
      </header>
      {/* It gets the focus unless an answer is missing, so that a repeated Enter confirms nothing. */}
      <div class="pf-v6-c-modal-box__body" tabIndex={-1} autoFocus={isFilled}>
        {blocking !== null && (
          <Alert tone="danger" title={`${blocking} is running. Stop it first.`} />
        )}
        {loss && name !== null && <Alert tone="warning" title={loss} />}
        <p>{effect}</p>
        {fields.map((field) => (
          <TextField
            key={field.key}
            label={field.isOptional ? `${field.label} (optional)` : field.label}
            hint={field.hint}
            value={entered[field.key] ?? field.initial ?? ""}
            isWrong={values[field.key] !== "" && !isValid(field, values)}
            autoFocus
            onInput={(text) => setEntered((before) => ({ ...before, [field.key]: text }))}
            onEnter={onEnter}
          />
        ))}
        {planned && (
          <section aria-label="Plan">
            <b>Plan</b>
            <Answered reply={plan}>
              {({ would }) => (
                <ol class="plan">
                  {would.map((step, index) => (
                    <li key={index}>{step}</li>
                  ))}
                </ol>
              )}
            </Answered>
          </section>
        )}
        {isFilled && <pre>{commandLine(invocation.args)}</pre>}
        {name !== null && (
          <TextField
            label={`Type ${name} to confirm`}
            value={typed}
            onInput={setTyped}
            onEnter={onEnter}
          />
        )}
      </div>
      <footer class="pf-v6-c-modal-box__footer">
        <Button variant={name === null ? "primary" : "danger"} onClick={onEnter}>
          {button}
        </Button>
        <Button variant="link" onClick={close}>
          Cancel
        </Button>
        {invocation.host && (
          <span class="subtle">Runs on {invocation.host}, also if you close this page.</span>
        )}
      </footer>
    </dialog>
  );
}

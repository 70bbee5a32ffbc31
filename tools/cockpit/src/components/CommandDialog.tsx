// Shows a command and its effect before it runs.

import { useLayoutEffect, useRef } from "preact/hooks";

import { type Command, commandLine } from "../model/commands";
import { Button } from "./patternfly";
import { wordingOf } from "./wording";

interface Props {
  command: Command;
  args: string[];
  onRun: (args: string[]) => void;
  onClose: () => void;
}

export function ConfirmDialog({ command, args, onRun, onClose }: Props) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const { button, title, effect } = wordingOf(command);
  // Closing it, unlike removing it, returns the focus to the button that opened it.
  const close = () => dialog.current?.close();
  const confirm = () => {
    close();
    onRun(args);
  };
  return (
    <dialog ref={dialog} class="pf-v6-c-modal-box pf-m-sm" aria-label={title} onClose={onClose}>
      <header class="pf-v6-c-modal-box__header">
        <h2 class="pf-v6-c-modal-box__title">{title}?</h2>
      </header>
      {/* It gets the focus, so that a repeated Enter confirms nothing. */}
      <div class="pf-v6-c-modal-box__body" tabIndex={-1} autoFocus>
        <p>{effect}</p>
        <pre>{commandLine(args)}</pre>
      </div>
      <footer class="pf-v6-c-modal-box__footer">
        <Button variant="primary" onClick={confirm}>
          {button}
        </Button>
        <Button variant="link" onClick={close}>
          Cancel
        </Button>
      </footer>
    </dialog>
  );
}

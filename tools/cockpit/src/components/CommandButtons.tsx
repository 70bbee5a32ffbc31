import { createContext } from "preact";
import { useContext } from "preact/hooks";

import type { Command } from "../model/commands";
import { Button } from "./patternfly";
import { wordingOf } from "./wording";

/** Asks the user to confirm a command; `null` without administrative access. */
export const RequestCommand = createContext<((command: Command) => void) | null>(null);

export function CommandButtons({ commands }: { commands: Command[] }) {
  const request = useContext(RequestCommand);
  return (
    <span class="buttons">
      {commands.map((command) => {
        const { button, title } = wordingOf(command);
        const onClick = request ? () => request(command) : undefined;
        return (
          <Button key={command.kind} variant="secondary" isSmall label={title} onClick={onClick}>
            {button}
          </Button>
        );
      })}
    </span>
  );
}

import { type Command, needsHost } from "../model/commands";
import { Button } from "./patternfly";
import { useSession } from "./session";
import { wordingOf } from "./wording";

interface Props {
  commands: Command[];
  variant?: "primary" | "secondary";
}

export function CommandButtons({ commands, variant = "secondary" }: Props) {
  const { cluster, isAdmin, request } = useSession();
  return (
    <span class="buttons">
      {commands.map((command) => {
        const { button, title } = wordingOf(command);
        const isMisplaced = cluster.arbitrator?.isLocal && needsHost(command);
        return (
          <Button
            key={command.kind}
            variant={variant}
            isSmall
            label={title}
            tooltip={isMisplaced ? "Use the console of either host for this" : undefined}
            onClick={isAdmin && !isMisplaced ? () => request(command) : undefined}
          >
            {button}
          </Button>
        );
      })}
    </span>
  );
}

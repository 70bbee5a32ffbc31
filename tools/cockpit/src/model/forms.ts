// What a dialog asks before its command runs, and which answers it accepts.

import type { Command } from "./commands.ts";
import { bytes, parseSize } from "./format.ts";
import { isPlaced, placeholderIn, riskIn } from "./remedies.ts";

type BackupKey = "directory" | "mount-point" | "schedule" | "keep-daily";
type Key = BackupKey | "name" | "size" | "pools" | "resource" | "line" | "node" | "options";

export type Values = Partial<Record<Key, string>>;

export interface Field {
  key: Key;
  label: string;
  hint: string;
  initial?: string;
  isOptional?: boolean;
  choices?: string[];
  accepts: (text: string) => boolean;
}

const matching = (pattern: RegExp) => (text: string) => pattern.test(text);
const isAbsolute = matching(/^\//);

const POOLS: Field = {
  key: "pools",
  label: "Storage",
  hint: "Such as vg0/thin, or for each host: kvm-a:vg0, kvm-b:/srv/images. By default, where the first disk is.",
  isOptional: true,
  accepts: (text) => poolsOf(text).every(matching(/^[^-]/)),
};

const REPLACE = "Replace each word in capitals, such as NAME, with your value.";

/** The field for the options that a refusal has advised. */
export const OPTIONS: Field = {
  key: "options",
  label: "Further options",
  hint: REPLACE,
  isOptional: true,
  accepts: (text) => text.startsWith("-") && placeholderIn(text) === null,
};

export function poolsOf(text = ""): string[] {
  return text.split(/\s*,\s*/).filter((it) => it !== "");
}

export function fieldsOf(command: Command, nodes: string[] = []): Field[] {
  switch (command.kind) {
    case "advised": {
      const line: Field = {
        key: "line",
        label: "Command",
        hint: placeholderIn(command.line) === null ? "" : REPLACE,
        initial: command.line,
        accepts: (text) => /^twinadm +\S/.test(text) && placeholderIn(text) === null,
      };
      if (isPlaced(command.line)) return [line];
      const node = { label: "Node", hint: "", initial: command.on, choices: nodes };
      return [line, { ...node, key: "node", accepts: (text) => nodes.includes(text) }];
    }
    case "protect":
      return [
        {
          key: "resource",
          label: "Resource name",
          hint: "Letters, digits, dots and hyphens. By default, it is made from the guest's name.",
          isOptional: true,
          accepts: matching(/^[a-z\d][\w.-]*$/i),
        },
        POOLS,
      ];
    case "qualify":
      return [
        {
          ...POOLS,
          hint: "Such as vg0/thin, or for each host: kvm-a:vg0, kvm-b:/srv/images. By default, where the first resource is.",
        },
      ];
    case "grow":
      return [
        size(
          "New size",
          `More than ${bytes(command.sizeBytes)}, in MiB, GiB or TiB.`,
          command.sizeBytes,
        ),
      ];
    case "add-disk":
      return [size("Size", "With its unit, such as 20 GiB.", 0), POOLS];
    case "snapshot":
      return [
        {
          key: "name",
          label: "Name",
          hint: "Up to 48 letters, digits, dots and hyphens, such as before-upgrade.",
          accepts: matching(/^[a-z\d][a-z\d.-]{0,47}$/i),
        },
      ];
    case "schedule": {
      const { table } = command;
      const fields: (Field & { key: keyof typeof table })[] = [
        {
          key: "directory",
          label: "Directory",
          hint: `An absolute path on both hosts. The backups go into its subdirectory ${command.resource}.`,
          accepts: isAbsolute,
        },
        {
          key: "mount-point",
          label: "Mount point",
          hint: "No scheduled backup is made unless a filesystem is mounted here. By default, the directory.",
          isOptional: true,
          accepts: isAbsolute,
        },
        {
          key: "schedule",
          label: "Time",
          hint: "Such as hourly, Sun 03:00 or 01:00 Europe/Berlin; without a zone in UTC. Empty turns the schedule off.",
          isOptional: true,
          accepts: matching(
            /(\*|(?<![\d:])([01]?\d|2[0-3])):[0-5]\d\b|^(hourly|daily|weekly|monthly)\b/,
          ),
        },
        {
          key: "keep-daily",
          label: "Days to keep",
          hint: "The last backup of this many days stays; others go, unless another rule keeps them.",
          isOptional: true,
          accepts: matching(/^\d+$/),
        },
      ];
      // Any other empty field sets nothing, so it could not remove a value.
      return fields.map((it) =>
        it.key in table
          ? { ...it, initial: String(table[it.key]), isOptional: it.key === "schedule" }
          : it,
      );
    }
    default:
      return [];
  }
}

function size(label: string, hint: string, above: number): Field {
  return { key: "size", label, hint, accepts: (text) => (parseSize(text) ?? 0) > above };
}

export function isValid(field: Field, values: Values): boolean {
  const text = values[field.key] ?? "";
  return text === "" ? field.isOptional === true : field.accepts(text);
}

/** The kinds of task that give up no data when they are resumed. */
const HARMLESS = [
  "protect",
  "release",
  "create",
  "resize",
  "snapshot",
  "clone",
  "apply",
  "qualify",
];

/** The name that the user must type, because the command loses data. */
export function nameToType(command: Command, values: Values): string | null {
  return nameAtRisk(command, values) ?? riskIn(`${values.line ?? ""} ${values.options ?? ""}`);
}

function nameAtRisk(command: Command, values: Values): string | null {
  switch (command.kind) {
    case "restore":
    case "rollback":
      return command.resource;
    case "kill":
      return command.guest;
    case "remove-snapshot":
      return command.name;
    case "resume-task":
      return HARMLESS.includes(command.task.kind) ? null : command.task.resource || command.task.id;
    case "schedule": {
      const [days, before] = [values["keep-daily"], command.table["keep-daily"]];
      const keepsLess = days && Number(days) !== before && Number(days) < (before || Infinity);
      return keepsLess ? command.resource : null;
    }
    default:
      return null;
  }
}

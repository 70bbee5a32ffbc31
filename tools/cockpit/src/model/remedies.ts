// Finds the remedies in the advice of an error or a problem, so that the page can offer each of them. A remedy is a
// command of twinadm, or options to add to the command that was refused.
//
// Advice arrives as sentences, also from nodes of other versions. So nothing that is found here runs unseen: it only
// fills in a dialog, in which the user can correct it.

export interface Remedy {
  kind: "command" | "options";
  text: string;
  /** The sentence that names it, which may set a condition. */
  advice: string;
}

/** A word of a command line. Punctuation belongs to it only in quotes, or in its middle. */
const WORD = String.raw`(?:'[^']*'|\\'|[^\s'\x60;,.:()&|<]|[,.:](?=[^\s,.:]))+`;

/** A word with which the sentence continues after a command. */
const PROSE = String.raw`(?:on|says|shows|goes|lists|gives|names|prints|measures|is|was|and|or) [^-]|(?:there|again)(?![\w-])`;

const OPTION = String.raw`--[a-z][a-z-]*(?:=${WORD}| (?=[A-Z\d/[']|\S+:\S)${WORD})?`;
const COMMAND = String.raw`(?<![\w/-])twinadm(?: (?!${PROSE})${WORD})+`;

/** The word before the options tells them from those of other programs, and from those to leave out. */
const OPTIONS = String.raw`(?<=(?:\b(?:with|add|use|or|another)|:) )${OPTION}(?: ${OPTION})*`;

const PLACEHOLDER =
  /(?<![\w-])(RES|NODE|HOST|PEER|DOMAIN|NAME|VOL|DISK|DIR|FILE|PLACE|POOL|VG|ITS-GROUP|ANOTHER|SIZE|NUMBER|N|ID|TOKEN|PROFILE)(?![\w-])/;

/** The verbs that a daemon runs in the background, as in tools/src/tasks/task/delegation.rs. */
const LONG_VERB =
  /^(start|stop|restart|move|node drain|cluster start|guest (protect|release)|set|create|resize|volume add|snapshot (?!list)\w+|backup(?! (list|boot|browse|unschedule) )|restore|qualify(?! --last)|tasks --(resume|abandon)) /;

/** The verbs that act on both hosts wherever they are typed. With `--node` they would act on one only. */
const BOTH_HOSTS = /^twinadm +(maintenance|freeze-automation) /;

/** A guest's name that could be read as a command or an option. */
const DECEPTIVE = /(^|\s)--?[a-z]|twinadm\s/;

/** Splits a sentence into its remedies and the prose between them. One with a deceptive name of `guests` has none. */
export function partsOf(advice: string, guests: string[] = []): (string | Remedy)[] {
  // Quoting and escaping change a name, so only its letters, digits and dashes are compared.
  const core = (text: string) => text.replace(/[^\p{L}\d-]/gu, "");
  if (guests.some((name) => DECEPTIVE.test(name) && core(advice).includes(core(name))))
    return [advice];
  const parts = advice.split(new RegExp(`(${COMMAND}|${OPTIONS})`));
  return parts.map((text, index) =>
    index % 2 ? { kind: text.startsWith("-") ? "options" : "command", text, advice } : text,
  );
}

/** The node on which an advised command runs; empty if the advice leaves the choice to the user. */
export function nodeOf({ text, advice }: Remedy, nodes: string[], reporter: string): string {
  const [before = "", after = ""] = advice.split(text);
  const named = (prose: string) =>
    [...prose.matchAll(/\bon ([\w-]+(?:\.[\w-]+)*)/gi)]
      .map(([, node = ""]) => node)
      .filter((node) => nodes.includes(node));
  const isOpen = /\bon (the|that|each|its|both|a|another) |\bthere\b/.test(`${before} ${after}`);
  return named(before).at(-1) ?? named(after)[0] ?? (isOpen ? "" : reporter);
}

/** The words of a command line, as a shell would pass them on. No shell runs it, so nothing is expanded. */
export function wordsOf(line = ""): string[] {
  const quoted = /'([^']*)'|"([^"]*)"|\\(.)/g;
  const words = line.match(/(?:'[^']*'|"[^"]*"|\\.|\S)+/g) ?? [];
  return words.map((word) => word.replace(quoted, "$1$2$3"));
}

/** The first word in capitals that the user has yet to replace. */
export function placeholderIn(line: string): string | null {
  return PLACEHOLDER.exec(line)?.[0] ?? null;
}

/** The first word with which a command line may give up data. */
export function riskIn(line: string): string | null {
  const risky =
    /^(?:--(force|yes|discard|accept|repair|adopt|keep|assume)\b|-(y)$|(remove|prune)$)/;
  const [found] = wordsOf(line).flatMap((word) => risky.exec(word)?.slice(1).join("") ?? []);
  return found ?? null;
}

/** Whether the command line alone says on which nodes it acts. */
export function isPlaced(line: string): boolean {
  return wordsOf(line).includes("--node") || BOTH_HOSTS.test(line);
}

/** An advised command line as the page on `local` runs it for `node`, unless its `--node` names another one. */
export function placed(line: string, node: string, local: string) {
  const args = wordsOf(line).slice(1);
  const at = args.indexOf("--node");
  const onlyPlans = args.includes("--dry-run") || args.includes("-n");
  if (onlyPlans || !LONG_VERB.test(`${args.join(" ")} `))
    return {
      args: isPlaced(line) || node === local ? args : ["--node", node, ...args],
      host: null,
    };
  return { args, host: at < 0 ? node : (args.splice(at, 2)[1] ?? node) };
}

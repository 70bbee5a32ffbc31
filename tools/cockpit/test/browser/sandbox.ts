// The directory and the processes of a test run. `npm run test:browser` starts it in its own network, mount and PID
// namespaces: Cockpit without a login is unreachable from the machine, ports are free, and no process outlives it.
// Process 1 is a shell, because libvirt waits until an orphaned QEMU is reaped.

import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { mkdirSync, openSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { dirname, join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { promisify } from "node:util";

/** How long any state may take to appear. Only a failing test waits that long. */
export const DEADLINE_MS = 120_000;

/** A private tmpfs: other users can reach it, and the machine's disk delays no vote. */
export const DIR = "/dev/shm";

export async function enterSandbox(): Promise<void> {
  assert.deepEqual(networkInterfaces(), {}, "run this with `npm run test:browser`");
  await run("ip", "link", "set", "lo", "up");
  await run("mount", "-t", "tmpfs", "-o", "mode=1777", "twinblk-test", DIR);
  process.umask(0o022);
}

export function setting(name: string): string {
  return process.env[name] ?? assert.fail(`${name} is not set; \`cargo xtask console\` sets it`);
}

export async function run(program: string, ...args: string[]): Promise<string> {
  return (await promisify(execFile)(program, args, { timeout: DEADLINE_MS })).stdout;
}

/** Starts a process whose output goes to the log of that name. */
export function start(
  log: string,
  program: string,
  args: string[],
  env = process.env,
): ChildProcess {
  const output = openSync(join(DIR, `${log}.log`), "a");
  return spawn(program, args, { env, stdio: ["ignore", output, output] });
}

export function logTails(): string {
  const logs = readdirSync(DIR).filter((name) => name.endsWith(".log"));
  const tail = (name: string) => readFileSync(join(DIR, name), "utf8").split("\n").slice(-15);
  return logs.flatMap((name) => [`--- ${name}`, ...tail(name)]).join("\n");
}

export function write(path: string, text: string, mode = 0o644): void {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text, { mode });
}

/** Repeats `check` until it no longer throws. */
export async function eventually<T>(check: () => Promise<T>): Promise<T> {
  const deadline = performance.now() + DEADLINE_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (performance.now() > deadline) throw error;
      await delay(250);
    }
  }
}

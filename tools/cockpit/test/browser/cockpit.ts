// Debian's Cockpit with the built page, as a session on one node.

import type { ChildProcess } from "node:child_process";
import { cpSync, mkdirSync } from "node:fs";
import { join } from "node:path";

import { CONFIG_DIR, type NodeName, program, runDir } from "./cluster";
import { DIR, eventually, setting, start, write } from "./sandbox";

export interface User {
  uid: number;
  gid: number;
}

const ROOT: User = { uid: 0, gid: 0 };

export class Cockpit {
  private readonly servers: ChildProcess[] = [];

  /** Copies what an unprivileged session needs to a place that it can read. */
  install(): void {
    cpSync("dist", join(DIR, "share/cockpit/twinblk"), { recursive: true });
    cpSync(program("twinadm"), join(DIR, "twinadm"));
  }

  /** Starts a session, and returns the address of the page within Cockpit's shell. */
  async session(node: NodeName, { uid, gid } = ROOT): Promise<string> {
    const port = 9090 + this.servers.length;
    const dir = join(DIR, `session-${port}`);
    const script = (name: string, line: string) =>
      write(join(dir, name), `#!/bin/sh\nexec ${line}\n`, 0o755);
    mkdirSync(dir);
    // The nodes share a machine, so `twinadm` must be told which one is local.
    script("twinadm", `${DIR}/twinadm --config ${CONFIG_DIR} --run-dir ${runDir(node)} "$@"`);
    script("bridge", `setpriv --reuid ${uid} --regid ${gid} --clear-groups cockpit-bridge`);
    write(join(dir, "cockpit/systemd.override.json"), '{ "preload": [] }');
    const unpacked = setting("TWINBLK_TEST_COCKPIT_WS");
    const env = {
      PATH: `${dir}:/usr/sbin:/usr/bin:/sbin:/bin`,
      HOME: dir,
      // Cockpit's own pages must not manage the machine.
      DBUS_SYSTEM_BUS_ADDRESS: `unix:path=${dir}/no-bus`,
      XDG_CONFIG_DIRS: dir,
      XDG_DATA_DIRS: `${DIR}/share:/usr/share:${unpacked}/usr/share`,
    };
    const args = [
      "--address",
      "127.0.0.1",
      "--port",
      `${port}`,
      "--local-session",
      `${dir}/bridge`,
    ];
    this.servers.push(start("cockpit", join(unpacked, "usr/lib/cockpit/cockpit-ws"), args, env));
    await eventually(() => fetch(`http://127.0.0.1:${port}/ping`));
    return `http://127.0.0.1:${port}/twinblk`;
  }

  stop(): void {
    for (const server of this.servers) server.kill("SIGKILL");
  }
}

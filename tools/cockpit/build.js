// Bundles the page into dist/, which is installed as /usr/share/cockpit/twinblk.

import { readFile, rm, writeFile } from "node:fs/promises";

import { build } from "esbuild";

await rm("dist", { recursive: true, force: true });
await build({
  entryPoints: ["src/index.tsx", "src/index.html", "src/manifest.json"],
  loader: { ".html": "copy", ".json": "copy" },
  outdir: "dist",
  bundle: true,
  minify: true,
  target: ["chrome111", "firefox121", "safari16.4"],
  // Cockpit serves the fonts, and the images belong to themes that the page does not use.
  external: ["*.woff2", "*.svg"],
  logLevel: "warning",
});

// PatternFly's npm package names its licence, but does not include the text.
const preact = await readFile("node_modules/preact/LICENSE", "utf8");
await writeFile(
  "dist/licenses.txt",
  `index.css includes PatternFly, by Red Hat, Inc., under the MIT licence, whose terms are below.
index.js includes Preact:

${preact}`,
);

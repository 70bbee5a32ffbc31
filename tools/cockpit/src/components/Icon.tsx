// Icons. Each tone has its own shape, so that no state depends on colour alone.

import type { ComponentChildren } from "preact";

export type Tone = "success" | "warning" | "danger" | "info" | "neutral";

const DISC = "M8 .5a7.5 7.5 0 1 0 0 15 7.5 7.5 0 0 0 0-15z";

const SHAPES: Record<Tone, { outline: string; mark: string; name: string }> = {
  success: { outline: DISC, mark: "M4.8 8.2 7 10.4l4.2-4.6", name: "OK" },
  warning: { outline: "M8 .8 15.8 15H.2z", mark: "M8 6v3.6m0 2.8v.1", name: "Warning" },
  danger: { outline: DISC, mark: "m5.5 5.5 5 5m0-5-5 5", name: "Critical" },
  info: { outline: DISC, mark: "M8 7.5v4M8 4.5v.1", name: "Note" },
  neutral: { outline: DISC, mark: "M5 8h6", name: "Inactive" },
};

export function Icon({ tone }: { tone: Tone }) {
  const { outline, mark, name } = SHAPES[tone];
  return (
    <svg class={`icon ${tone}`} viewBox="0 0 16 16" role="img" aria-label={name}>
      <path d={outline} />
      <path class="mark" d={mark} />
    </svg>
  );
}

const GLYPHS = { close: "m4 4 8 8m0-8-8 8", collapsed: "m6 3 5 5-5 5", expanded: "m3 6 5 5 5-5" };

export function Glyph({ shape }: { shape: keyof typeof GLYPHS }) {
  return (
    <svg class="icon glyph" viewBox="0 0 16 16" aria-hidden="true">
      <path d={GLYPHS[shape]} />
    </svg>
  );
}

/** A state in words, behind its icon. */
export function StateText({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  return (
    <span class="state">
      <Icon tone={tone} />
      <span>{children}</span>
    </span>
  );
}

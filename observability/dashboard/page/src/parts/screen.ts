// The terminal emulator, xterm.js, sized to its element. Built as a separate, lazily loaded chunk.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";

export function open(frame: HTMLElement, signal: AbortSignal): Terminal {
  // Links that a container prints are not followed.
  const screen = new Terminal({ fontSize: 13, fontFamily: "ui-monospace, monospace", scrollback: 2000, linkHandler: { activate() {} } });
  const fit = new FitAddon();
  screen.loadAddon(fit);
  screen.open(frame);
  const sizes = new ResizeObserver(() => fit.fit());
  sizes.observe(frame);
  signal.addEventListener("abort", () => (sizes.disconnect(), screen.dispose()));
  return screen;
}

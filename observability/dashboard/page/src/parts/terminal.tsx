// A shell in a container, over the protocol of `kubectl exec`.
//
// Invariant: only a click starts the shell, never a URL. It ends when the view or the browser closes.

import { useRef, useState } from "preact/hooks";
import { socket } from "../api";
import { useTask } from "../hooks";
import { PODS, type Resource, containersOf, pathOf } from "../objects";

const [INPUT, OUTPUT, STATUS, SIZE] = [0, 1, 3, 4];
/** The shell command. It first prints its PID. */
const SHELL = "echo $$; export TERM=xterm; command -v bash > /dev/null && exec bash; exec sh";
/**
 * The runtime leaves a process with a TTY running after its client disconnects. So a second exec, without a TTY, waits
 * for EOF on its input and then sends SIGHUP to the shell. A line of input means that the shell has already exited.
 */
const GUARD = "read line || kill -HUP $0";

function exec(pod: Resource, container: string, streams: string[], command: string[]): WebSocket {
  const query = new URLSearchParams([["container", container], ...streams.map((name) => [name, "true"]), ...command.map((word) => ["command", word])]);
  return socket(`${pathOf(PODS, pod.metadata.namespace, pod.metadata.name)}/exec?${query}`, "v5.channel.k8s.io");
}

function send(connection: WebSocket | undefined, channel: number, text: string) {
  if (connection?.readyState === WebSocket.OPEN) connection.send(new TextEncoder().encode(String.fromCharCode(channel) + text));
}

export function Terminal({ pod }: { pod: Resource }) {
  const [container, setContainer] = useState(containersOf(pod)[0]!);
  const [round, setRound] = useState(0);
  const [status, setStatus] = useState("");
  const frame = useRef<HTMLDivElement>(null);
  useTask(
    async (signal) => {
      if (!round) return;
      setStatus("Connecting …");
      // The terminal emulator is most of the dashboard's size, so it is loaded on demand.
      const loaded = await import("./screen").catch(() => setStatus("The terminal could not be loaded."));
      // The element may be unmounted before the signal is aborted.
      if (!loaded || signal.aborted || !frame.current) return;
      const shell = exec(pod, container, ["stdin", "stdout", "tty"], ["sh", "-c", SHELL]);
      const screen = loaded.open(frame.current, signal);
      const sendSize = () => send(shell, SIZE, JSON.stringify({ Width: screen.cols, Height: screen.rows }));
      let last = "Cannot connect. The container must be running, and you need permission to get and create pods/exec.";
      let guard: WebSocket | undefined;
      const show = (output: Uint8Array) => {
        const first = !guard && /^(\d+)\r?\n/.exec(new TextDecoder().decode(output.subarray(0, 16)));
        if (first) {
          guard = exec(pod, container, ["stdin", "stdout"], ["sh", "-c", GUARD, first[1]!]);
          guard.onopen = () => setStatus("Connected. End the shell with Ctrl-D.");
        }
        try {
          screen.write(output.subarray(first ? first[0].length : 0));
        } catch {
          // xterm.js throws once it has 50 MB of unrendered output.
          last = "The container writes faster than can be shown.";
          shell.close();
        }
      };
      screen.onData((text) => send(shell, INPUT, text));
      screen.onResize(sendSize);
      shell.onopen = () => ((last = "The connection was closed."), sendSize(), screen.focus());
      shell.onmessage = ({ data }) => {
        const bytes = new Uint8Array(data);
        if (bytes[0] === OUTPUT) show(bytes.subarray(1));
        if (bytes[0] !== STATUS || bytes.length === 1) return;
        last = JSON.parse(new TextDecoder().decode(bytes.subarray(1))).message ?? "The shell has exited.";
        send(guard, INPUT, "\n");
      };
      shell.onclose = () => {
        guard?.close();
        if (signal.aborted) return;
        setStatus(last);
        frame.current?.parentElement?.querySelector("button")?.focus();
      };
      signal.addEventListener("abort", () => (shell.close(), guard?.close()));
    },
    [round],
  );
  return (
    <div>
      <div class="controls">
        <select aria-label="Container" value={container} onChange={(event) => setContainer(event.currentTarget.value)}>
          {containersOf(pod).map((name) => (
            <option>{name}</option>
          ))}
        </select>
        <button onClick={() => setRound(round + 1)}>Open a shell</button>
        <span class="quiet" role="status">
          {status}
        </span>
      </div>
      <div class="screen" ref={frame} hidden={!round} />
    </div>
  );
}

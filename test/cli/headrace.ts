/** Test helpers that run the compiled `headrace` command line in a child process. */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import { freePort } from '../../src/std/net/free-port.ts'

export const main = fileURLToPath(new URL('../../dist/cli/main.js', import.meta.url))
export const flashSale = fileURLToPath(new URL('../../examples/flash-sale/app.ts', import.meta.url))
export const social = fileURLToPath(new URL('../../examples/social/app.ts', import.meta.url))
export const wallet = fileURLToPath(new URL('../../examples/wallet/app.ts', import.meta.url))

/** The default timeout for one run of the command line, in milliseconds. */
const runMsMax = 300_000

export interface CliResult {
  readonly code: number | null
  readonly signal: NodeJS.Signals | null
  readonly stdout: string
  readonly stderr: string
}

interface RunOptions {
  readonly input?: string
  readonly environment?: Readonly<Record<string, string>>
  readonly cwd?: string
  /** The path of a different `headrace` main file to run, instead of the current build. */
  readonly main?: string
  readonly timeoutMs?: number
}

/** Options for tests that send two signals in a row. The tests run under npm, and under npm Headrace counts two such signals as one. */
export const outsideNpm: RunOptions = { environment: { npm_lifecycle_event: '' } }

export interface CliProcess {
  readonly child: ChildProcess
  readonly ended: Promise<CliResult>
  /**
   * Resolves with the `nth` line of standard output that matches `pattern`, by default the first. Rejects if the
   * process exits before printing that line.
   */
  line(pattern: RegExp, nth?: number): Promise<string>
  /** Returns what the process has written so far: its standard output, and then its standard error. */
  output(): string
}

/** Starts `headrace …` without waiting for it to exit. */
export function spawnHeadrace(
  args: readonly string[],
  { input, environment = {}, cwd = tmpdir(), main: file = main, timeoutMs = runMsMax }: RunOptions = {},
  ipc = false,
): CliProcess {
  const child = spawn(process.execPath, [file, ...args], {
    cwd,
    env: { ...process.env, NO_COLOR: undefined, ...environment },
    stdio: ['pipe', 'pipe', 'pipe', ...(ipc ? (['ipc'] as const) : [])],
    timeout: timeoutMs,
    killSignal: 'SIGKILL',
  })
  let stdout = ''
  let stderr = ''
  const waiting = new Set<() => void>()
  child.stdout?.setEncoding('utf8').on('data', (text: string) => {
    stdout += text
    for (const checkOutput of waiting) checkOutput()
  })
  child.stderr?.setEncoding('utf8').on('data', (text: string) => {
    stderr += text
  })
  child.stdin?.end(input ?? '')
  // Wait for 'exit' instead of 'close', because 'close' is not emitted after the parent has disconnected the IPC channel.
  const ended = Promise.all([once(child, 'exit'), streamEnd(child.stdout), streamEnd(child.stderr)]).then(
    ([[code, signal]]): CliResult => ({ code: code as number | null, signal: signal as NodeJS.Signals | null, stdout, stderr }),
  )
  return {
    child,
    ended,
    output: () => `${stdout}\n${stderr}`,
    line: (pattern, nth = 1) =>
      new Promise((resolve, reject) => {
        const checkOutput = (): void => {
          // A line that ends with a backslash continues on the next line, as in a shell.
          const found = stdout
            .replace(/\\\n */g, '')
            .split('\n')
            .slice(0, -1)
            .filter((line) => pattern.test(line))[nth - 1]
          if (found === undefined) return
          waiting.delete(checkOutput)
          resolve(found)
        }
        waiting.add(checkOutput)
        checkOutput()
        void ended.then(({ code }) => reject(new Error(`headrace ended with ${code} before it wrote ${pattern}:\n${stdout}\n${stderr}`)))
      }),
  }
}

async function streamEnd(stream: NodeJS.ReadableStream | null): Promise<void> {
  if (stream !== null) await once(stream, 'close')
}

/** Runs `headrace …` and waits for it to exit. */
export function headrace(args: readonly string[], options: RunOptions = {}): Promise<CliResult> {
  return spawnHeadrace(args, options).ended
}

/** Parses standard output as one line of JSON. Throws if the output contains anything else. */
export function onlyDocument<T = Record<string, unknown>>({ stdout, stderr }: CliResult): T {
  const lines = stdout.trimEnd().split('\n')
  if (lines.length !== 1) throw new Error(`expected one line of JSON:\n${stdout}\n${stderr}`)
  return JSON.parse(lines[0] as string) as T
}

export interface Node extends CliProcess {
  readonly url: string
  readonly ready: Readonly<Record<string, unknown>>
  stop(signal?: NodeJS.Signals): Promise<CliResult>
}

/**
 * Starts a node, and waits until the node accepts commands. The port stays reserved after the node has stopped, so it
 * refuses connections until the test starts another node on it.
 */
export async function startNode(
  app: string,
  dataDir: string,
  more: readonly string[] = [],
  options: RunOptions = {},
  ipc = false,
): Promise<Node> {
  const port = String(await freePort())
  const running = spawnHeadrace(['start', app, '--port', port, '--data', dataDir, '--json', '--log-level', 'warn', ...more], options, ipc)
  const ready = JSON.parse(await running.line(/^\{"event":"ready"/)) as { url: string }
  return {
    ...running,
    url: ready.url,
    ready,
    stop(signal = 'SIGTERM') {
      running.child.kill(signal)
      return running.ended
    },
  }
}

/** Creates a temporary folder. Returns its path and a function that deletes the folder. */
export function temporaryFolder(): { readonly path: string; drop(): void } {
  const path = mkdtempSync(join(tmpdir(), 'headrace-test-'))
  return { path, drop: () => rmSync(path, { recursive: true, force: true }) }
}

export async function post(
  url: string,
  command: string,
  id: string,
  input: unknown,
  headers: Readonly<Record<string, string>> = {},
): Promise<{ readonly status: number; readonly body: Record<string, unknown> }> {
  const response = await fetch(`${url}/commands/${command}`, {
    method: 'POST',
    headers: { 'content-type': 'application/json', 'idempotency-key': id, ...headers },
    body: JSON.stringify(input),
  })
  return { status: response.status, body: (await response.json()) as Record<string, unknown> }
}

export async function get(url: string): Promise<{ readonly status: number; readonly body: Record<string, unknown> }> {
  const response = await (url.includes('/admin/') ? fetchAdmin(url) : fetch(url))
  return { status: response.status, body: (await response.json()) as Record<string, unknown> }
}

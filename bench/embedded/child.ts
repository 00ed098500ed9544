import { type ChildProcess, fork, spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'

/** Runs a TypeScript file as a child process, and waits for its first message. The path is relative to this folder. */
export async function forkChild<Message>(
  file: string,
  args: readonly string[],
  environment: Readonly<Record<string, string>> = {},
): Promise<{ readonly child: ChildProcess; readonly message: Message }> {
  const child = fork(fileURLToPath(new URL(file, import.meta.url)), [...args], {
    execArgv: [],
    env: { ...process.env, ...environment },
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
  })
  const message = await nextMessage<Message>(child)
  return { child, message }
}

export async function nextMessage<Message>(child: ChildProcess): Promise<Message> {
  const over = new AbortController()
  const ended = once(child, 'exit', over).then(([code, signal]) => {
    throw new Error(`the child ended early: ${code ?? signal}`)
  })
  const [message] = (await Promise.race([once(child, 'message', over), ended]).finally(() => over.abort())) as [Message]
  return message
}

export async function endChild(child: ChildProcess): Promise<void> {
  if (child.exitCode !== null || child.signalCode !== null) return
  const ended = once(child, 'exit')
  child.kill('SIGTERM')
  await ended
}

export interface Node {
  readonly child: ChildProcess
  readonly url: string
  /** The time from launching `headrace start` to the node's first HTTP response, in milliseconds. */
  readonly startMs: number
}

/** Runs `headrace start` on an app, and waits until the node is ready. The default app is app.ts in this folder. */
export async function startNode(
  dataDir: string,
  environment: Readonly<Record<string, string>> = {},
  app: URL = new URL('./app.ts', import.meta.url),
): Promise<Node> {
  const started = performance.now()
  const main = fileURLToPath(new URL('../../dist/cli/main.js', import.meta.url))
  const child = spawn(
    process.execPath,
    [main, 'start', fileURLToPath(app), '--port', environment['HEADRACE_PORT'] ?? '0', '--data', dataDir, '--log-level', 'error', '--json'],
    {
      env: { ...process.env, ...environment },
      stdio: ['ignore', 'pipe', 'inherit'],
    },
  )
  for await (const line of createInterface(child.stdout)) {
    const { event, url } = JSON.parse(line) as { readonly event: string; readonly url: string }
    if (event !== 'ready') continue
    const response = await fetch(`${url}/readyz`)
    if (!response.ok) throw new Error(`the node is not ready: ${await response.text()}`)
    return { child, url, startMs: performance.now() - started }
  }
  throw new Error('headrace start ended before it was ready')
}

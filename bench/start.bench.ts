/**
 * Measures how long a node takes to restart, in this build and in release 0.3.0. Run with
 * `npm run bench -- start --rounds 15`. Both versions run the SQLite app from the release's README. The first run
 * builds the release in the temporary directory.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import type { Readable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { freePort } from '../test/support/dev-servers/servers.ts'
import { checkoutOf } from '../test/compatibility/releases.ts'
import { bench, comparison, type ContenderFactory } from './harness.ts'

const root = fileURLToPath(new URL('..', import.meta.url))
const release = (): string => checkoutOf('0.3.0')
const host = '127.0.0.1'
const pollMs = 10
const startMsMax = 120_000

function readmeApp(): string {
  const code = /^\/\/ app\.ts\n.*?(?=^```)/ms.exec(readFileSync(join(release(), 'README.md'), 'utf8'))?.[0]
  if (code === undefined) throw new Error('The README has no block app.ts.')
  return code
}

/** Retries a command until the node commits it. The port is closed at first, and then the node responds with 503. */
async function firstCommand(port: number, id: string, signal: AbortSignal): Promise<void> {
  for (;;) {
    await sleep(pollMs, undefined, { signal })
    if (!(await isOpen(port))) continue
    const response = await fetch(`http://${host}:${port}/commands/post.like`, {
      method: 'POST',
      headers: { 'content-type': 'application/json', 'idempotency-key': id },
      body: JSON.stringify({ post: 'hello', fan: id }),
      signal,
    })
    const body = await response.text()
    if (body.includes('"committed"')) return
    if (response.status !== 503) throw new Error(`The first command was not committed: ${body}`)
  }
}

/** Returns true if the port accepts connections. This check takes less CPU time away from the starting node than a failing `fetch`. */
async function isOpen(port: number): Promise<boolean> {
  const socket = connect(port, host)
  const connected = await once(socket, 'connect').then(
    () => true,
    () => false,
  )
  socket.destroy()
  return connected
}

async function readyLine(stdout: Readable): Promise<void> {
  for await (const line of createInterface(stdout)) if (line.includes(' is ready ')) return
  throw new Error('The node ended before it was ready.')
}

/**
 * Returns a contender that starts a node in each round. The warm-up round creates the databases, and compiles the app
 * into jiti's cache.
 */
const restarts =
  (packageFolder: () => string): ContenderFactory =>
  ({ directory }) => {
    const bin = join(packageFolder(), 'bin/headrace.js')
    writeFileSync(join(directory, 'app.ts'), readmeApp())
    return {
      async run({ index, signal: interrupted }) {
        const port = await freePort()
        const signal = AbortSignal.any([interrupted, AbortSignal.timeout(startMsMax)])
        const startedAt = performance.now()
        const elapsedMs = (): number => performance.now() - startedAt
        const node = spawn(process.execPath, [bin, 'start', 'app.ts', '--port', String(port)], {
          cwd: directory,
          stdio: ['ignore', 'pipe', 'pipe'],
          timeout: startMsMax,
        })
        node.stderr.pipe(process.stderr)
        const exited = once(node, 'exit')
        try {
          const [value, readyMs] = await Promise.all([
            firstCommand(port, `fan${index}`, signal).then(elapsedMs),
            readyLine(node.stdout).then(elapsedMs),
          ])
          return { value, readyMs }
        } finally {
          node.stderr.unpipe()
          node.kill()
          await exited
        }
      },
    }
  }

export default bench('start', {
  comparisons: [
    comparison({
      unit: 'ms',
      contenders: { build: restarts(() => root), release: restarts(release) },
      figures: [
        { name: 'first command, this build', of: 'build' },
        { name: 'first command, 0.3.0', of: 'release' },
        { name: 'first command, this build relative to 0.3.0', ratio: ['build', 'release'], goal: { atMost: 0.5 } },
        { name: 'ready, this build', of: 'build', take: 'readyMs' },
        { name: 'ready, 0.3.0', of: 'release', take: 'readyMs' },
        { name: 'ready, this build relative to 0.3.0', ratio: ['build', 'release'], take: 'readyMs', goal: { atMost: 0.5 } },
      ],
    }),
  ],
})

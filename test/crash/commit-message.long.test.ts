/**
 * Tests a connection failure during a commit. When home is in PostgreSQL, a batch of table commands sends its writes,
 * its outcomes and COMMIT in one message. If the connection is cut during that message, the owner cannot know how much
 * of the message the server has executed.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { type Server, serverMissing, startPostgres } from '../support/dev-servers/servers.ts'
import { skipSuffix } from './disk.ts'
import { AppProcess } from './process.ts'
import { newPlaces, readServer } from './servers.ts'
import { temporaryFolder, world } from './world.ts'

/** A message from the app to PostgreSQL that the test's proxy has held back. The app receives no further response on that connection. */
interface Held {
  /** Offsets at which the message can be cut: before and after each statement, and at the end. */
  readonly cuts: readonly number[]
  /** Sends the message, or only its first bytes, to the server. Resolves when the server has closed the connection. */
  deliver(bytes?: number): Promise<void>
  /** Cuts the app's side of the connection. */
  cutApp(): void
}

/**
 * Returns the offsets at which a PostgreSQL request can be cut: 0, the end of each Execute message, and the end of the
 * request. Each protocol message starts with a type letter, followed by its length.
 */
function cutsOf(message: Buffer): number[] {
  const cuts = [0]
  for (let start = 0; start < message.length;) {
    const end = start + 1 + message.readInt32BE(start + 1)
    if (message[start] === 'E'.charCodeAt(0)) cuts.push(end)
    start = end
  }
  return [...cuts, message.length]
}

/** Starts a TCP proxy to the server. `hold` intercepts the next message that has the given text as a complete parameter value. */
async function relayTo(port: number): Promise<{ readonly port: number; hold(parameter: string): Promise<Held> }> {
  let wanted: { readonly bytes: Buffer; readonly resolve: (held: Held) => void } | null = null
  const sockets = new Set<Socket>()
  const relay = createServer((app) => {
    const server = connect(port, '127.0.0.1')
    const closed = new Promise((resolve) => server.on('close', resolve))
    let isHeld = false
    for (const [from, to] of [
      [app, server],
      [server, app],
    ] as const) {
      sockets.add(from.setNoDelay(true))
      from.on('error', () => {})
      from.on('close', () => isHeld || to.destroy())
    }
    server.on('data', (piece) => isHeld || app.write(piece))
    app.on('data', (piece: Buffer) => {
      if (isHeld) return
      if (wanted === null || !piece.includes(wanted.bytes)) return void server.write(piece)
      isHeld = true
      wanted.resolve({
        cuts: cutsOf(piece),
        cutApp: () => app.resetAndDestroy(),
        async deliver(bytes) {
          server.end(piece.subarray(0, bytes))
          await closed
        },
      })
      wanted = null
    })
  })
  await once(relay.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    relay.close()
    for (const socket of sockets) socket.destroy()
  })
  return {
    port: (relay.address() as AddressInfo).port,
    hold(parameter) {
      const { promise, resolve } = Promise.withResolvers<Held>()
      wanted = { bytes: Buffer.from(`\0${String.fromCharCode(parameter.length)}${parameter}`), resolve }
      return promise
    },
  }
}

const commands = [
  { kind: 'reads first', command: 'order.buy-tables', input: { sku: 'sku0', units: 1 }, money: -world.price },
  { kind: 'only writes', command: 'wallet.credit-tables', input: { money: 1 }, money: 1 },
]

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`a connection that is cut during the message with the writes and COMMIT${skipSuffix(missing)}`, () => {
  let postgres: Server
  beforeAll(async () => {
    postgres = await startPostgres()
  })
  afterAll(() => postgres?.stop())

  test.for(commands)('still applies a command that $kind exactly once', async ({ command, input, money }) => {
    const places = await newPlaces({ postgres }, { of: { stock: 'postgres', orders: 'postgres', wallet: 'postgres' }, shared: true })
    const url = places.orders as string
    const relay = await relayTo(postgres.port)
    const relayed = url.replace(`:${postgres.port}/`, `:${relay.port}/`)
    const app = await AppProcess.ready({
      dataDir: temporaryFolder(onTestFinished),
      places: { stock: relayed, orders: relayed, wallet: relayed },
      limits: { HEADRACE_RETRY_MAX_MS: 50 },
    })
    onTestFinished(async () => void (await app.kill()))
    const effectsOf = async (id: string): Promise<number> => (await readServer(url, `select from effect where id = '${id}'`)).length

    let sent = 0
    /** Submits one command and passes its intercepted commit message to `cut`. Then checks that the command was applied exactly once. */
    const submit = async (cut: (held: Held, id: string, reply: Promise<unknown>) => Promise<void>): Promise<void> => {
      const id = `cut-${sent++}`
      const held = relay.hold(id)
      const reply = app.submit({ command, id, input: { ...input, buyer: 'buyer0', sender: 'test', number: sent } })
      await cut(await held, id, reply)
      expect(await reply, id).toMatchObject({ outcome: expect.stringContaining('"status":"committed"') })
      expect(await effectsOf(id), id).toBe(1)
      expect(await readServer(url, "select balance from wallet where buyer = 'buyer0'"), id).toEqual([
        { balance: world.balancePerBuyer + sent * money },
      ])
    }

    // Cut the message after each statement in turn. The server executes the statements before the cut, and the app receives no response.
    const committed: boolean[] = []
    for (let isLast = false; !isLast;)
      await submit(async ({ cuts, deliver, cutApp }, id) => {
        isLast = committed.length >= cuts.length - 1
        await deliver(cuts[committed.length])
        committed.push((await effectsOf(id)) === 1)
        cutApp()
      })
    // COMMIT must be the last statement of the message that contains the writes, so only the last two cuts commit the batch.
    expect(committed.slice(-3)).toEqual([false, true, true])

    // Delay the commit message, so that it arrives after the owner has found the batch uncommitted and has started to retry it.
    await submit(async ({ deliver, cutApp }, id) => {
      const retried = relay.hold(id)
      cutApp()
      const retry = await retried
      await deliver()
      await retry.deliver()
      retry.cutApp()
    })
    // Delay the commit message, so that it arrives after the owner's retry has committed the command.
    await submit(async ({ deliver, cutApp }, _, reply) => {
      cutApp()
      await reply
      await deliver()
    })
    await app.stop()
  })
})

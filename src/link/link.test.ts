/**
 * Tests the link between an edge and the owner over both of its transports: direct calls and a socket. The socket tests
 * also cover an owner that exits and is replaced.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { once } from 'node:events'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { useSteppedClock } from '../../test/support/stepped-clock.ts'
import { resolveOptions } from '../app/options.ts'
import { defectCode } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { TcpProxy } from '../../test/support/tcp-proxy.ts'
import { LinkClient, type LinkClientOptions } from './client.ts'
import { type Caller, type CommandMessage, type Link, operationNames, type Settled } from './contract.ts'
import { createOperations } from './forward.ts'
import { FrameWriter } from './frames.ts'
import { linkVersion, toEdge, toOwner } from './protocol.ts'
import { LinkServer, type LinkServerOptions } from './server.ts'

const cleanups: (() => unknown)[] = []
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup()
})

function temporaryPath(): string {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-link-'))
  cleanups.push(() => rmSync(folder, { recursive: true, force: true }))
  return join(folder, 'owner')
}

const nothing = (): Promise<never> => Promise.reject(new HeadraceError('internal', 'not asked for here'))

const identity = { headers: ['authorization'], keepMs: 5 }

/** Creates a fake owner that records the commands it receives. The test decides when and how each command is answered. */
function testOwner(changes: Partial<Link> = {}) {
  const taken: { message: CommandMessage; caller: Caller; kept: boolean }[] = []
  const arrivals: { count: number; arrived: PromiseWithResolvers<void> }[] = []
  const link: Link = {
    describe: async () => ({
      name: 'test',
      commands: ['c'],
      queries: ['q'],
      identity,
      limits: resolveOptions({}, {}),
      dataDir: '/',
      recovered: { waiting: 0, redone: 0 },
    }),
    identity,
    identify: async (headers) => ({ tenant: 't', caller: JSON.stringify(headers) }),
    take: (message, caller) => {
      const entry = { message, caller, kept: false }
      taken.push(entry)
      for (const { count, arrived } of arrivals) if (taken.length >= count) arrived.resolve()
      return {
        keep: () => {
          entry.kept = true
        },
      }
    },
    outcome: async ({ id }) => (id === 'done' ? { state: 'done', status: 'committed', body: '{}' } : { state: 'unknown' }),
    awaitOutcome: (_address, signal) =>
      new Promise((_resolve, reject) => signal.addEventListener('abort', () => reject(new HeadraceError('wait-aborted')))),
    ask: async ({ input }) => input,
    watch: nothing,
    operations: {
      ...createOperations(operationNames, nothing),
      metrics: async () => '[{"name":"owner"}]',
      openapi: async (prefix) => prefix,
      deadLetters: async ({ after }) => [{ position: after } as never],
      deadLetter: nothing,
      redrive: async (position) => (position === 1 ? undefined : 'decided'),
      drop: async (position) => {
        throw new HeadraceError('dead-letter-unknown', `no ${position}`, { details: { position }, retryAfterMs: 5 })
      },
      nodes: async () => [],
      drain: async () => {},
      reached: async () => {},
      blockedKeys: nothing,
      deadEvents: nothing,
      redriveMany: nothing,
      redriveEvent: nothing,
      dropEvent: nothing,
    },
    ...changes,
  }
  const arrived = (count: number): Promise<void> => {
    const arrival = { count, arrived: Promise.withResolvers<void>() }
    arrivals.push(arrival)
    if (taken.length >= count) arrival.arrived.resolve()
    return arrival.arrived.promise
  }
  return { link, taken, arrived }
}

const command = (id: string): CommandMessage => ({
  command: 'c',
  id,
  tenant: 't',
  caller: '',
  input: `{"id":"${id}ü"}`,
  patient: false,
  // Set `prompt` for only some ids, to check that each flag is transmitted independently.
  prompt: id.endsWith('7'),
  again: false,
  suspect: false,
})

/** Creates a caller whose `received` promise resolves to its first notification: an outcome, 'kept' or an error. */
function listener(): Caller & { readonly received: Promise<unknown> } {
  const received = Promise.withResolvers<unknown>()
  return {
    received: received.promise,
    settled: (outcome: Settled) => received.resolve(outcome),
    kept: () => received.resolve('kept'),
    refused: (error) => received.resolve(error),
  }
}

async function serve(link: Link, path: string, options: Partial<LinkServerOptions> = {}): Promise<LinkServer> {
  const server = await LinkServer.open(link, { at: { path }, ...options })
  cleanups.push(() => server.close())
  return server
}

function client(path: string, options: Partial<LinkClientOptions> = {}): LinkClient {
  const made = new LinkClient({
    connect: () => connect(path),
    unavailableMsMax: 60_000,
    waitingMax: 1_000,
    waitingUnitsMax: 1_000_000,
    ...options,
  })
  cleanups.push(() => made.close())
  return made
}

async function bySocket(link: Link): Promise<Link> {
  const path = temporaryPath()
  await serve(link, path)
  const made = client(path)
  await made.describe()
  return made
}

describe.each([
  ['a call', async (link: Link) => link],
  ['a socket', bySocket],
])('the link over %s', (_name, carry) => {
  test('returns the description of the app', async () => {
    const link = await carry(testOwner().link)
    expect(await link.describe()).toMatchObject({ name: 'test', commands: ['c'] })
  })

  test('delivers commands in order, and returns each outcome to the right caller', async () => {
    const { link: owner, taken, arrived } = testOwner()
    const link = await carry(owner)
    const ids = Array.from({ length: 100 }, (_, n) => `k${n}`)
    const callers = ids.map((id) => {
      const caller = listener()
      link.take(command(id), caller)
      return caller
    })
    await arrived(100)
    expect(taken.map(({ message }) => message)).toEqual(ids.map(command))
    for (const { message, caller } of [...taken].reverse()) caller.settled({ status: 'rejected', body: `{"of":"${message.id}ü"}` })
    expect(await Promise.all(callers.map(({ received }) => received))).toEqual(
      ids.map((id) => ({ status: 'rejected', body: `{"of":"${id}ü"}` })),
    )
  })

  test('forwards a request to persist a command, and notifies the caller when it is persisted', async () => {
    const { link: owner, taken, arrived } = testOwner()
    const link = await carry(owner)
    const caller = listener()
    link.take(command('k'), caller).keep()
    link.take(command('next'), listener())
    await arrived(2)
    expect(taken[0]?.kept).toBe(true)
    taken[0]?.caller.kept()
    expect(await caller.received).toBe('kept')
  })

  test('transmits an error with all of its fields', async () => {
    const link = await carry(testOwner().link)
    const error = await link.operations.drop(7).catch((thrown: unknown) => thrown)
    expect(error).toMatchObject({ code: 'dead-letter-unknown', message: 'no 7', details: { position: 7 }, retryAfterMs: 5 })
  })

  test('forwards requests and their responses, and supports aborting a wait for an outcome', async () => {
    const link = await carry(testOwner().link)
    expect(await link.outcome({ command: 'c', tenant: 't', id: 'done' })).toEqual({ state: 'done', status: 'committed', body: '{}' })
    expect(link.identity).toEqual(identity)
    expect(await link.identify({ authorization: 'me' })).toEqual({ tenant: 't', caller: '{"authorization":"me"}' })
    expect(await link.ask({ query: 'q', tenant: 't', caller: '', input: '{"a":"\\n"}' })).toBe('{"a":"\\n"}')
    expect(await link.operations.openapi('/hr')).toBe('/hr')
    expect(await link.operations.deadLetters({ after: 3, limit: 1 })).toEqual([{ position: 3 }])
    expect(await link.operations.redrive(1)).toBeUndefined()
    expect(await link.operations.redrive(2)).toBe('decided')
    const gone = new AbortController()
    const waiting = link.awaitOutcome({ command: 'c', tenant: 't', id: 'never' }, gone.signal)
    gone.abort()
    await expect(waiting).rejects.toMatchObject({ code: 'wait-aborted' })
  })
})

describe('an outcome that an edge has received', () => {
  /** Sends one command and lets the owner commit it. `inSameTurn` runs in the event loop turn in which the edge reads the outcome. */
  async function withFirstOutcome(caller: Caller, inSameTurn: (link: LinkClient, socket: Socket) => void): Promise<void> {
    const { link: owner, taken, arrived } = testOwner()
    const path = temporaryPath()
    await serve(owner, path)
    const socket = connect(path)
    const link = client(path, { connect: () => socket })
    await link.describe()
    link.take(command('first'), caller)
    await arrived(1)
    // Wait for one round trip, so that the heartbeat that follows the handshake has already arrived.
    await link.ask({ query: 'q', input: '{}', tenant: 't', caller: '' })
    const read = once(socket, 'data')
    socket.once('data', () => inSameTurn(link, socket))
    taken[0]?.caller.settled({ status: 'committed', body: '{}' })
    await read
  }

  test('is passed to its caller after the new commands of the same event loop turn are sent to the owner', async () => {
    const written = Promise.withResolvers<number>()
    let bytesSince = (): number => 0
    await withFirstOutcome({ ...listener(), settled: () => written.resolve(bytesSince()) }, (link, socket) => {
      const before = socket.bytesWritten
      bytesSince = () => socket.bytesWritten - before
      link.take(command('next'), listener())
    })
    expect(await written.promise).toBeGreaterThan(0)
  })

  test('is reported as a defect if its caller throws, and the other callers are still notified', async () => {
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    cleanups.push(() => warn.mockRestore())
    const other = listener()
    const settled = (): never => {
      throw new Error('the caller is broken')
    }
    await withFirstOutcome({ ...listener(), settled }, (link) => {
      link.take(command('other'), other)
      link.close()
    })
    expect(await other.received).toMatchObject({ code: 'outcome-unknown' })
    expect(warn).toHaveBeenCalledWith(expect.stringContaining('the caller is broken'), expect.objectContaining({ code: defectCode }))
  })

  test('is passed to its caller exactly once, before `close` returns', async () => {
    const received: string[] = []
    await withFirstOutcome(
      { ...listener(), settled: ({ status }) => received.push(status), refused: ({ code }) => received.push(code) },
      (link) => {
        link.close()
        received.push('closed')
      },
    )
    await new Promise(setImmediate)
    expect(received).toEqual(['committed', 'closed'])
  })
})

describe('when an owner exits', () => {
  test('the next owner receives the unanswered commands in order, with those of the last batch as suspects', async () => {
    const path = temporaryPath()
    const first = testOwner()
    const firstServer = await serve(first.link, path)
    const link = client(path)
    await link.describe()
    const callers = ['a', 'b', 'c', 'd'].map((id) => {
      const caller = listener()
      const taken = link.take(command(id), caller)
      if (id === 'd') taken.keep()
      return caller
    })
    await first.arrived(4)
    first.taken[1]?.caller.settled({ status: 'committed', body: '"b"' })
    expect(await callers[1]?.received).toEqual({ status: 'committed', body: '"b"' })
    const inBatch = first.taken[2]?.caller.sent
    await firstServer.close()

    const second = testOwner()
    await serve(second.link, path, {
      past: { verdict: (of, number) => (of === inBatch?.[0] && number === inBatch[1] ? 'suspect' : null) },
    })
    await second.arrived(3)
    expect(second.taken.map(({ message: { id, again, suspect } }) => [id, again, suspect])).toEqual([
      ['a', true, false],
      ['c', true, true],
      ['d', true, false],
    ])
    for (const { message, caller } of second.taken) caller.settled({ status: 'committed', body: `"${message.id}"` })
    expect(await callers[3]?.received).toEqual({ status: 'committed', body: '"d"' })
  })

  test('and is not replaced in time, waiting callers get outcome-unknown and new callers get not-ready', async () => {
    useSteppedClock()
    const path = temporaryPath()
    const owner = testOwner()
    const server = await serve(owner.link, path)
    const link = client(path, { unavailableMsMax: 30 })
    await link.describe()
    const caller = listener()
    link.take(command('a'), caller)
    await owner.arrived(1)
    await server.close()
    expect(await caller.received).toMatchObject({ code: 'outcome-unknown', status: 503 })
    const late = listener()
    link.take(command('b'), late)
    expect(await late.received).toMatchObject({ code: 'not-ready' })
    const next = testOwner()
    await serve(next.link, path)
    await expect.poll(() => link.outcome({ command: 'c', tenant: 't', id: 'done' }).catch(() => null)).toMatchObject({ state: 'done' })
  })

  test('and the edge closes, callers get outcome-unknown for commands that an owner may have applied', async () => {
    const path = temporaryPath()
    const owner = testOwner()
    const server = await serve(owner.link, path)
    const gone = Promise.withResolvers<void>()
    const link = client(path, { onDisconnect: gone.resolve })
    await link.describe()
    const [applied, passedOn, never] = [listener(), listener(), listener()]
    link.take(command('a'), applied)
    await owner.arrived(1)
    await server.close()
    await gone.promise
    link.take({ ...command('b'), again: true }, passedOn)
    link.take(command('c'), never)
    link.close()
    expect(await Promise.all([applied, passedOn, never].map(({ received }) => received))).toMatchObject([
      { code: 'outcome-unknown' },
      { code: 'outcome-unknown' },
      { code: 'stopping' },
    ])
  })

  test('an in-flight redrive fails instead of being resent', async () => {
    const path = temporaryPath()
    const requested = Promise.withResolvers<void>()
    const owner = testOwner()
    owner.link.operations.redrive = () => {
      requested.resolve()
      return new Promise(() => {})
    }
    const server = await serve(owner.link, path)
    const link = client(path)
    await link.describe()
    const redriven = link.operations.redrive(1)
    redriven.catch(() => undefined)
    await requested.promise
    await server.close()
    await expect(redriven).rejects.toMatchObject({ code: 'not-ready' })
  })

  test('a command that was being validated is validated alone next time, or refused if it was already alone', async () => {
    const path = temporaryPath()
    const tracked: (readonly number[])[] = []
    const owner = testOwner()
    await serve(owner.link, path, {
      watch: { validationStarted: (_client, numbers) => tracked.push(numbers), validationEnded: () => tracked.push([]) },
      past: { verdict: (_client, number) => (number === 2 ? 'doubted' : number === 4 ? 'guilty' : null) },
    })
    const link = client(path)
    await link.describe()
    const callers = ['a', 'b', 'c', 'd'].map((id) => {
      const caller = listener()
      link.take(command(id), caller)
      return caller
    })
    await owner.arrived(3)
    expect(await callers[3]?.received).toMatchObject({ code: 'handler-failed' })
    expect(tracked).toEqual([[1], [], [2], [], [3], []])
  })
})

describe('a link to another machine', () => {
  /**
   * Connects a link to a fake owner through a proxy, and sends one command that stays pending. The returned `second`
   * function advances the link's fake clock by one second.
   */
  async function linked() {
    const owner = testOwner()
    const ends: Socket[] = []
    const make = (accept: (socket: Socket) => void): Server =>
      createServer((socket) => {
        ends.push(socket)
        accept(socket)
      })
    const server = await LinkServer.open(owner.link, { at: { host: '127.0.0.1', port: 0 }, createServer: make })
    cleanups.push(() => server.close())
    const proxy = await TcpProxy.to(server.port)
    cleanups.push(() => proxy.close())
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval', 'performance'] })
    cleanups.push(() => vi.useRealTimers())
    const sockets: Socket[] = []
    const left = Promise.withResolvers<void>()
    const connectTo = (): Socket => {
      const socket = connect({ host: '127.0.0.1', port: proxy.port })
      sockets.push(socket)
      return socket
    }
    const link = client('', { connect: connectTo, onDisconnect: left.resolve })
    await link.describe()
    const caller = listener()
    link.take(command('a'), caller)
    await owner.arrived(1)
    const second = (): void => void vi.advanceTimersByTime(1_000)
    return { owner, server, proxy, link, caller, left, socket: sockets[0] as Socket, ownersEnd: ends[0] as Socket, second }
  }

  test('reconnects after five seconds without data from the owner, and resends the pending commands', async () => {
    const { owner, proxy, caller, left, socket, second } = await linked()
    proxy.hold()
    for (let seconds = 0; seconds < 5; seconds++) second()
    expect(socket.destroyed).toBe(false)
    second()
    await left.promise
    proxy.heal()
    await owner.arrived(2)
    expect(owner.taken[1]?.message).toMatchObject({ id: 'a', again: true })
    owner.taken[1]?.caller.settled({ status: 'committed', body: '"a"' })
    expect(await caller.received).toEqual({ status: 'committed', body: '"a"' })
  })

  test('stays connected while the owner sends heartbeats, even if the owner is stopping and accepts nothing', async () => {
    const { server, socket, second } = await linked()
    for (let seconds = 0; seconds < 12; seconds++) {
      if (seconds === 6) server.pause()
      const reply = once(socket, 'data')
      second()
      await reply
    }
    expect(socket.destroyed).toBe(false)
  })

  test('reports whether there are pending calls that the owner may not have read', async () => {
    const { owner, link, proxy, second } = await linked()
    second()
    await expect.poll(() => link.hasUnreadCalls).toBe(false)
    proxy.hold('up')
    link.take(command('b'), listener())
    second()
    expect(link.hasUnreadCalls).toBe(true)
    // A reply to an earlier command does not prove that the owner has read the later command.
    owner.taken[0]?.caller.settled({ status: 'committed', body: '"a"' })
    expect(link.hasUnreadCalls).toBe(true)
    proxy.drop()
    await expect.poll(() => link.state).toBe('away')
    expect(link.hasUnreadCalls).toBe(true)
    proxy.heal()
    await owner.arrived(2)
    await expect.poll(() => link.hasUnreadCalls).toBe(false)
  })

  test('stays connected while the owner reads a message that arrives slowly', { timeout: 30_000 }, async () => {
    const { owner, link, socket, ownersEnd, second } = await linked()
    ownersEnd.pause()
    const caller = listener()
    link.take(command('b'), caller)
    for (let seconds = 0; seconds < 12; seconds++) {
      await expect.poll(() => ownersEnd.readableLength, { interval: 1 }).toBeGreaterThan(1)
      second()
      const heartbeat = once(socket, 'data')
      ownersEnd.read(1)
      await heartbeat
    }
    expect(owner.taken).toHaveLength(1)
    ownersEnd.resume()
    await owner.arrived(2)
    expect(owner.taken[1]?.message).toMatchObject({ id: 'b', again: false })
    expect(socket.destroyed).toBe(false)
  })
})

describe('the limits of an edge', () => {
  test('refuse requests when the number or the total size of the pending requests is at its maximum', async () => {
    const path = temporaryPath()
    await serve(testOwner().link, path)
    const [few, small] = [client(path, { waitingMax: 1 }), client(path, { waitingUnitsMax: 10 })]
    for (const link of [few, small]) {
      await link.describe()
      link.take(command('a'), listener())
      const refused = listener()
      link.take(command('b'), refused)
      expect(await refused.received).toMatchObject({ code: 'overloaded' })
      await expect(link.ask({ query: 'q', tenant: 't', caller: '', input: '{}' })).rejects.toMatchObject({ code: 'overloaded' })
    }
  })

  test('refuse callers immediately before the first owner has connected', async () => {
    const caller = listener()
    const link = client(temporaryPath())
    link.take(command('a'), caller)
    expect(await caller.received).toMatchObject({ code: 'not-ready' })
    // The getter must throw, because null would mean that the app does not authenticate its callers.
    expect(() => link.identity).toThrow('The app is starting.')
  })
})

describe('a peer that sends malformed data', () => {
  const garbage = (): Buffer[] => {
    const hello = new FrameWriter()
    hello.begin(toOwner.hello)
    hello.number(linkVersion)
    hello.number(1)
    const greeting = hello.take()
    const unknown = new FrameWriter()
    unknown.begin(99)
    const request = new FrameWriter()
    request.begin(toOwner.request)
    request.number(1)
    request.text('status')
    request.text('{ no JSON')
    return [
      Buffer.from('GET / HTTP/1.1\r\n\r\n'),
      unknown.take(),
      Buffer.from([255, 255, 255, 255, 0, 0, 0, 0]),
      Buffer.concat([greeting, request.take()]),
    ]
  }

  const closed = (socket: Socket): Promise<void> => new Promise((resolve) => socket.on('close', () => resolve()))

  test('to the owner is disconnected, and the other connections keep working', async () => {
    const path = temporaryPath()
    await serve(testOwner().link, path)
    const link = client(path)
    await link.describe()
    for (const bytes of garbage()) {
      const socket = connect(path)
      socket.on('error', () => {})
      socket.resume().write(bytes)
      await closed(socket)
    }
    const half = connect(path)
    half.on('error', () => {})
    half.end((garbage()[3] as Buffer).subarray(0, 9))
    half.resume()
    await closed(half)
    expect(await link.outcome({ command: 'c', tenant: 't', id: 'done' })).toMatchObject({ state: 'done' })
  })

  test('to an edge is disconnected, and the edge then connects to the real owner', async () => {
    const path = temporaryPath()
    const met = Promise.withResolvers<void>()
    const impostor = createServer((socket) => {
      socket.on('error', () => {})
      socket.resume().write('HTTP/1.1 200 OK\r\n\r\n')
      met.resolve()
    })
    await new Promise<void>((resolve) => impostor.listen(path, resolve))
    const link = client(path)
    await met.promise
    await new Promise((resolve) => impostor.close(resolve))
    await serve(testOwner().link, path)
    expect(await link.describe()).toMatchObject({ name: 'test' })
  })
})

test('a command is resent to the next owner if its reply is truncated', async () => {
  const path = temporaryPath()
  const { link: owner } = testOwner()
  const description = JSON.stringify(await owner.describe())
  const broken = createServer((socket) => {
    socket.on('error', () => {})
    const frames = new FrameWriter()
    frames.begin(toEdge.welcome)
    frames.text(description)
    socket.write(frames.take())
    let received = 0
    socket.on('data', () => {
      received += 1
      if (received < 2) return
      frames.begin(toEdge.settled)
      frames.number(1)
      frames.number(0)
      socket.write(frames.take())
      broken.close()
    })
  })
  await new Promise<void>((resolve) => broken.listen(path, resolve))
  const link = client(path)
  await link.describe()
  const caller = listener()
  link.take(command('a'), caller)
  await new Promise((resolve) => broken.on('close', resolve))
  const next = testOwner()
  await serve(next.link, path)
  await next.arrived(1)
  next.taken[0]?.caller.settled({ status: 'committed', body: '"a"' })
  expect(await caller.received).toEqual({ status: 'committed', body: '"a"' })
})

test('the owner is asked to persist the pending commands of an edge that has disconnected', async () => {
  const { link, taken, arrived } = testOwner()
  const path = temporaryPath()
  await serve(link, path)
  const edge = client(path)
  await edge.describe()
  edge.take(command('k'), listener())
  await arrived(1)
  edge.close()
  await expect.poll(() => taken[0]?.kept).toBe(true)
})

test('an owner can distinguish commands from other nodes from commands from its own edges', async () => {
  for (const toNodes of [true, false]) {
    const path = temporaryPath()
    const owner = testOwner()
    await serve(owner.link, path, { toNodes })
    const link = client(path)
    await link.describe()
    link.take(command('a'), listener())
    await owner.arrived(1)
    expect(owner.taken[0]?.caller.isNode).toBe(toNodes)
  }
})

test('a metrics request returns the metrics of the owner and all other edges, even of busy edges', async () => {
  const path = temporaryPath()
  await serve(testOwner().link, path)
  let busy = false
  const edges = ['one', 'two', 'three'].map((name) => {
    const edge = client(path)
    edge.metrics = () => (busy ? new Promise(() => {}) : Promise.resolve(JSON.stringify([{ name }])))
    return edge
  })
  await Promise.all(edges.map((edge) => edge.describe()))
  const names = async (): Promise<string[]> => {
    const figures = JSON.parse((await edges[0]?.operations.metrics()) ?? '') as { name: string }[]
    return figures.map(({ name }) => name).sort()
  }
  const all = ['owner', 'three', 'two']
  await expect.poll(names).toEqual(all)
  expect(await Promise.all([names(), names()])).toEqual([all, all])
  busy = true
  expect(await names()).toEqual(all)
})

test('an edge that fails to report its metrics crashes no process, and is queried again next time', async () => {
  const path = temporaryPath()
  await serve(testOwner().link, path)
  const [requester, responder] = [client(path), client(path)]
  await Promise.all([requester.describe(), responder.describe()])
  responder.metrics = () => Promise.reject(new Error('no figures'))
  expect(await requester.operations.metrics()).toBe('[{"name":"owner"}]')
  responder.metrics = async () => '[{"name":"edge"}]'
  await expect.poll(() => requester.operations.metrics()).toContain('edge')
})

test('a response that cannot be serialized becomes an internal error', async () => {
  const owner = testOwner()
  owner.link.operations.nodes = async () => [{ lag: 1n } as never]
  await expect((await bySocket(owner.link)).operations.nodes()).rejects.toMatchObject({ code: 'internal' })
})

test('an edge backs off if its connections are closed before the handshake, as by another version', async () => {
  const path = temporaryPath()
  const other = createServer((socket) => socket.on('data', () => socket.destroy())).listen(path)
  cleanups.push(() => other.close())
  await once(other, 'listening')
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  cleanups.push(() => vi.useRealTimers())
  const sockets: Socket[] = []
  client(path, { connect: () => sockets[sockets.push(connect(path)) - 1] as Socket })
  for (let ms = 0, seen = 0; ms < 5_000; ms += 10) {
    if (sockets.length > seen) await once(sockets[seen++] as Socket, 'close')
    vi.advanceTimersByTime(10)
  }
  expect(sockets.length).toBeGreaterThan(20)
  expect(sockets.length).toBeLessThan(60)
})

test('an identify request is resent even if the owner exits twice while handling it', async () => {
  const path = temporaryPath()
  let requestCount = 0
  const identify: Link['identify'] = async () => {
    if (++requestCount <= 2) server.drop()
    return { tenant: 't', caller: '' }
  }
  const server = await serve(testOwner({ identify }).link, path)
  const link = client(path)
  await link.describe()
  expect(await link.identify({})).toMatchObject({ tenant: 't' })
})

test('a query that crashes every owner fails after eleven attempts, more crashes than one command can cause', async () => {
  const path = temporaryPath()
  const ask = vi.fn(() => {
    server.drop()
    return new Promise<never>(() => {})
  })
  const server = await serve(testOwner({ ask }).link, path)
  const link = client(path)
  await link.describe()
  await expect(link.ask({} as never)).rejects.toMatchObject({ code: 'query-failed' })
  expect(ask).toHaveBeenCalledTimes(11)
})

test("an operator's request is not subject to the timeout for input validation", async () => {
  const path = temporaryPath()
  const validationStarted = vi.fn()
  await serve(testOwner().link, path, { watch: { validationStarted, validationEnded: () => {} } })
  const link = client(path)
  await link.describe()
  await link.operations.deadLetters({ after: 0, limit: 1_000 })
  expect(validationStarted).not.toHaveBeenCalled()
})

test('an error whose details cannot be serialized as JSON is sent without its details', async () => {
  const path = temporaryPath()
  await serve(testOwner({ ask: () => Promise.reject(new HeadraceError('input-invalid', 'no', { details: { n: 1n } })) }).link, path)
  const link = client(path)
  await link.describe()
  await expect(link.ask({} as never)).rejects.toMatchObject({ code: 'input-invalid', message: 'no' })
})

test('only the caller of a command makes it leave, and a lost connection has it stored', async () => {
  const calls: string[] = []
  const owner = testOwner({ take: ({ id }) => ({ keep: () => calls.push(`${id} keep`), leave: () => calls.push(`${id} leave`) }) })
  const path = temporaryPath()
  await serve(owner.link, path)
  const link = client(path)
  await link.describe()
  const caller = { settled: () => {}, kept: () => {}, refused: () => {} }
  link.take(command('stays'), caller)
  link.take(command('leaves'), caller).leave?.()
  await expect.poll(() => calls).toEqual(['leaves leave'])
  link.close()
  await expect.poll(() => calls).toContain('stays keep')
})

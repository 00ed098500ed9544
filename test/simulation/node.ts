/**
 * A node as `headrace start` runs it: an edge, the process that applies commands,
 * and the reader, which are started anew when they end. All run the code as it is
 * built; what src/process does with processes and files is done here.
 */
import { connect } from 'node:net'
import Fastify, { type FastifyInstance } from 'fastify'
import type { App } from 'headrace'
import { headrace } from '../../dist/edge/index.js'
import { LinkClient } from '../../dist/link/client.js'
import { LinkServer } from '../../dist/link/server.js'
import { openApp, type RunningApp } from '../../dist/cluster/open.js'
import { previousOwnerMessages, previousOwnerOf } from '../../dist/process/owner-activity.js'
import { openReader } from '../../dist/process/reader.js'
import { ReaderLink } from '../../dist/process/reader-link.js'
import { HeadraceError } from '../../dist/std/errors/errors.js'
import type { Disk } from './files/disk.ts'
import { serveHttp } from './net/fetch.ts'
import { network } from './net/network.ts'
import { onNotice } from './notices.ts'
import { QueryHeartbeats, OwnerHeartbeats, watchHeartbeats } from './heartbeats.ts'
import { type Process, errorText, type World } from './world.ts'

const noop = (): void => {}
/** How long a node may take to end after SIGTERM, in milliseconds. */
const shutdownMsMax = 11_000

/** Errors of a start that no fault is the reason of. */
const unexpectedStartErrors = /^(app-invalid|data-(?!in-use).*)$/

type PreviousOwner = ReturnType<typeof previousOwnerOf>
/** The app of a version, under the name of the node. */
export type MakeApp = (nodeName: string, version: number) => App

export class Node {
  readonly name: string
  readonly host: string
  /** Of its app. */
  version = 0
  skewMs = 0
  edge: Process | null = null
  owner: Process | null = null
  reader: Process | null = null
  /** The app in the process `owner`; null while it starts. */
  app: RunningApp | null = null
  /** Null while it takes no requests. */
  server: FastifyInstance | null = null
  /** Null where the node keeps nothing. */
  readonly disk: Disk | null
  readonly #world: World
  /** What happens outside of all machines. */
  readonly #outside: Process
  readonly #makeApp: MakeApp
  #link: LinkClient | null = null
  #startCount = 0
  #stopping = false
  #shutDown: (() => Promise<void>) | null = null

  constructor(world: World, outside: Process, number: number, makeApp: MakeApp, disk: Disk | null = null) {
    this.#world = world
    this.#outside = outside
    this.#makeApp = makeApp
    this.disk = disk
    this.name = `node-${number}`
    this.host = `10.0.0.${number}`
  }

  get processes(): Process[] {
    return [this.edge, this.owner, this.reader].filter((process) => process?.alive === true) as Process[]
  }

  get #dataDir(): string {
    return this.disk?.folder ?? 'nowhere'
  }

  get #path(): string {
    return `/run/${this.name}/${this.#startCount}`
  }

  #newProcess(role: string): Process {
    const process = this.#world.newProcess(`${this.name}.${role}`, this.host)
    process.skewMs = this.skewMs
    return process
  }

  start(): void {
    // Two faults may both have ended it.
    if (this.edge?.alive) return
    this.#startCount += 1
    this.#stopping = false
    const edge = this.#newProcess('edge')
    this.edge = edge
    edge.exitHandlers.push(() => {
      this.server = null
      const { owner, reader } = this
      this.#world.schedule(200, this.#outside, () => {
        for (const process of [owner, reader]) process?.kill('its parent has gone')
      })
    })
    // Files are those of the last owner until it has noticed that its parent is gone.
    const { owner } = this
    if (this.disk !== null && owner?.alive) owner.exitHandlers.push(() => this.#scheduleRestart(edge, () => this.#startOwner(edge, null)))
    else this.#startOwner(edge, null)
    this.#startReader(edge)
    this.#world.schedule(0, edge, () => void this.#serve(edge))
  }

  async #serve(edge: Process): Promise<void> {
    const path = this.#path
    const link = new LinkClient({
      connect: () => connect(path),
      unavailableMsMax: 30_000,
      waitingMax: 1_000_000,
      waitingUnitsMax: 1024 ** 3,
    })
    this.#link = link
    const served = {
      link,
      apart: false,
      limits: { jsonDepthMax: 32, stopTimeoutMs: 10_000 },
      load: noop,
      start: noop,
      stop: noop,
      release: async () => {},
      listens: noop,
      counts: noop,
    }
    const server = Fastify({ logger: false })
    // The socket of an injected request lacks it.
    server.addHook('onRequest', async ({ raw }) => {
      raw.socket.destroySoon ??= noop
    })
    await server.register(headrace, { app: served } as never)
    await server.ready()
    this.server = server
    serveHttp(edge, server)
    await link
      .describe()
      .then(() => link.operations.reached(`http://${this.host}:8080`))
      .catch(noop)
  }

  /** Unless the node ends. */
  #scheduleRestart(edge: Process, start: () => void): void {
    if (!edge.alive || this.#stopping) return
    this.#world.schedule(50 + this.#world.random.next() * 150, edge, () => (this.#stopping ? undefined : start()))
  }

  #startReader(edge: Process): void {
    const reader = this.#newProcess('reader')
    this.reader = reader
    const heartbeats = new QueryHeartbeats()
    watchHeartbeats(edge, reader, heartbeats)
    this.disk?.mountReadOnly(reader)
    reader.exitHandlers.push(() => this.#scheduleRestart(edge, () => this.#startReader(edge)))
    const { definition } = this.#makeApp(this.name, this.version)
    this.#world.schedule(0, reader, () => void openReader({ definition, dataDir: this.#dataDir, path: `${this.#path}/reader`, heartbeats }))
  }

  #startOwner(edge: Process, past: PreviousOwner | null): void {
    const owner = this.#newProcess('owner')
    this.owner = owner
    this.app = this.#shutDown = null
    this.disk?.mount(owner, () => network.hasPower(this.host))
    const heartbeats = new OwnerHeartbeats()
    const hasHung = watchHeartbeats(edge, owner, heartbeats)
    owner.exitHandlers.push(() => {
      this.app = this.#shutDown = null
      // The next ones have other files.
      if (this.disk !== null) this.reader?.kill('its files are gone')
      const ended = previousOwnerOf({ killed: !hasHung(), heartbeats: [heartbeats.batch, heartbeats.check] })
      this.#scheduleRestart(edge, () => this.#startOwner(edge, ended))
    })
    this.#world.schedule(0, owner, () => {
      this.#open(owner, past, heartbeats).catch((error: unknown) => {
        this.#world.log(`${owner.name} cannot start: ${HeadraceError.is(error) ? `${error.code}: ${error.message}` : errorText(error)}`)
        if (!HeadraceError.is(error) || unexpectedStartErrors.test(error.code))
          this.#world.reportViolation('no-surprise', `${owner.name}: ${errorText(error)}`)
        this.#world.schedule(500, owner, () => owner.kill('it could not start'))
      })
    })
  }

  async #open(owner: Process, previousOwner: PreviousOwner | null, heartbeats: OwnerHeartbeats): Promise<void> {
    const { definition } = this.#makeApp(this.name, this.version)
    const links = { watch: heartbeats, ...(previousOwner === null ? {} : { past: previousOwnerMessages(previousOwner) }) }
    const reader = new ReaderLink(`${this.#path}/reader`)
    const app = await openApp({
      definition,
      dataDir: this.#dataDir,
      leaveQueue: false,
      nodeIdentity: { name: `${this.host}-0`, life: `life-${this.name}-${this.#startCount}` },
      version: '0',
      links,
      previousOwner,
      watch: heartbeats,
      openLoader: async () => reader,
      identify: async () => ({ tenant: 'default', caller: '' }),
      services: {} as never,
    })
    const server = await LinkServer.open(app, { at: { path: this.#path }, ...links })
    heartbeats.flushing(() => {
      server.flush()
      app.flush?.()
    })
    onNotice(owner, ({ level, message }) => {
      this.#world.log(`${owner.name} says: ${message}`)
      if (level === 'error') void app.status().then(({ state }) => (state === 'failed' ? owner.kill('it must not go on') : undefined))
    })
    this.#world.log(`${owner.name} has started`)
    this.app = app
    this.#shutDown = async () => {
      await app.stop()
      await server.close()
    }
  }

  /** SIGTERM: hands home over, answers what is in flight, ends. Call it outside of the node. */
  async terminate(): Promise<void> {
    const { edge, owner } = this
    const world = this.#world
    if (!edge?.alive || this.#stopping) return
    world.log(`${this.name} is told to stop`)
    this.#stopping = true
    const killTimer = world.schedule(shutdownMsMax, edge, () => owner?.kill('it did not stop in time'))
    if (owner?.alive)
      await new Promise<void>((resolve) => {
        owner.exitHandlers.push(() => void world.schedule(0, this.#outside, resolve))
        world.schedule(0, owner, () => {
          // A process that is still starting has nothing to hand over.
          const shutdown = this.#shutDown?.() ?? Promise.resolve()
          shutdown.then(
            () => owner.kill('stopped'),
            (error: unknown) => world.reportViolation('no-surprise', `${owner.name} cannot stop: ${errorText(error)}`),
          )
        })
      })
    killTimer.isActive = false
    this.reader?.kill('stopped')
    world.schedule(0, edge, () => this.#link?.close())
    await world.sleep(50)
    edge.kill('stopped')
  }
}

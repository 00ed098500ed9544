/**
 * Simulates a node as `headrace start` runs it: an edge process, an owner process and a reader process. The owner and
 * the reader are restarted when they exit. All three run the real build. This file replaces the process and file
 * management of src/process.
 */
import { connect } from 'node:net'
import Fastify, { type FastifyInstance } from 'fastify'
import type { App } from 'headrace'
import { headrace } from '../../dist/edge/index.js'
import { LinkClient } from '../../dist/link/client.js'
import { LinkServer } from '../../dist/link/server.js'
import { openApp, type RunningApp } from '../../dist/cluster/open-app.js'
import { previousOwnerMessages, previousOwnerOf } from '../../dist/process/owner-heartbeats.js'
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
/** The maximum time that a node may take to shut down after SIGTERM, in milliseconds. */
const shutdownMsMax = 11_000

/** The codes of startup errors that no injected fault can cause. */
const unexpectedStartErrors = /^(app-invalid|data-(?!in-use).*)$/

type PreviousOwner = ReturnType<typeof previousOwnerOf>
/** Creates the given version of the app for the node with the given name. */
export type MakeApp = (nodeName: string, version: number) => App

export class Node {
  readonly name: string
  readonly host: string
  /** The version of the app that this node runs. */
  version = 0
  skewMs = 0
  /** Reads the wall clock for the owner. A history replaces this function to record the times. */
  now = (): number => Date.now()
  edge: Process | null = null
  owner: Process | null = null
  reader: Process | null = null
  /** The app that runs in the owner process, or null while that process is starting. */
  app: RunningApp | null = null
  /** The HTTP server of the edge, or null while the node accepts no requests. */
  server: FastifyInstance | null = null
  /** The node's simulated disk, or null if the node stores no files. */
  readonly disk: Disk | null
  readonly #world: World
  /** A simulated process that belongs to no host. It runs the events that no fault may affect. */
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
    // The node may be running already, because two faults can both kill it and then both restart it.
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
    // The previous owner process keeps the files open until it notices that its parent has exited, so the new owner must wait.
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
    // The socket of a request from Fastify's `inject` has no `destroySoon` method.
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

  /** Calls `start` after a short random delay, unless the node has exited or is shutting down. */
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
      // The next owner process gets a new copy of the files, so the reader must restart to open that copy.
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
      now: this.now,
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
      this.#world.log(`${owner.name} reports: ${message}`)
      if (level === 'error') void app.status().then(({ state }) => (state === 'failed' ? owner.kill('it must not go on') : undefined))
    })
    this.#world.log(`${owner.name} has started`)
    this.app = app
    this.#shutDown = async () => {
      await app.stop()
      await server.close()
    }
  }

  /**
   * Simulates SIGTERM: the node hands over ownership of home, responds to the requests in flight, and exits. Call this
   * method from a process that is not part of the node.
   */
  async terminate(): Promise<void> {
    const { edge, owner } = this
    const world = this.#world
    if (!edge?.alive || this.#stopping) return
    world.log(`${this.name} receives a stop request`)
    this.#stopping = true
    const killTimer = world.schedule(shutdownMsMax, edge, () => owner?.kill('it did not stop in time'))
    if (owner?.alive)
      await new Promise<void>((resolve) => {
        owner.exitHandlers.push(() => void world.schedule(0, this.#outside, resolve))
        world.schedule(0, owner, () => {
          // An owner process that is still starting has no ownership to hand over, so it exits immediately.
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

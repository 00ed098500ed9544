/**
 * Simulates a node as `headrace start` runs it: an edge process, an owner process and a reader process. The owner and
 * the reader are restarted when they exit. All three run the real build. This file replaces the process and file
 * management of src/process.
 *
 * If the app has partitions, the owner process is the node's agent, and starts further processes (`partitions/`).
 */
import { connect } from 'node:net'
import Fastify, { type FastifyInstance } from 'fastify'
import type { App } from '../../dist/entries/index.js'
import type { Definition } from '../../dist/app/definition.js'
import { limitTable } from '../../dist/app/options.js'
import { identifyCaller } from '../../dist/app/identify-caller.js'
import { headrace } from '../../dist/edge/index.js'
import type { RunningApp } from '../../dist/cluster/open-app.js'
import type { PerformRunner } from '../../dist/link/perform-contract.js'
import { EdgeLink } from '../../dist/partitions/edge-link.js'
import { openNode } from '../../dist/partitions/open-node.js'
import { openReader } from '../../dist/process/reader.js'
import { ReaderLink } from '../../dist/process/reader-link.js'
import type { Random } from '../../dist/std/random.js'
import { Subscriptions } from '../../dist/watch/subscriptions.js'
import type { Disk } from './files/disk.ts'
import { serveHttp } from './net/fetch.ts'
import { network } from './net/network.ts'
import { QueryHeartbeats, watchHeartbeats } from './heartbeats.ts'
import { type OwnerHost, type OwnerProcess, type PreviousOwner, startOwnerProcess } from './owner-process.ts'
import { PartitionProcesses } from './partitions/processes.ts'
import type { Process, World } from './world.ts'

const noop = (): void => {}
/** The maximum time that a node may take to shut down after SIGTERM, in milliseconds. */
const shutdownMsMax = 11_000
/** Before that, the edge waits up to this long for the commands that it has sent to partitions, in milliseconds. */
const finishMsMax = 5_000

/** Creates the given version of the app for the node with the given name. */
export type MakeApp = (nodeName: string, version: number) => App

export class Node implements OwnerHost {
  readonly name: string
  readonly host: string
  /** The version of the app that this node runs. */
  version = 0
  skewMs = 0
  /** Reads the wall clock for the owner. A history replaces this function to record the times. */
  now = (): number => Date.now()
  /** Set in a history whose app has `perform`. */
  performRunnerFor: ((definition: Definition) => PerformRunner) | undefined
  edge: Process | null = null
  reader: Process | null = null
  /** The app that runs in the owner process, or null while that process is starting. */
  app: RunningApp | null = null
  /** The HTTP server of the edge, or null while the node accepts no requests. */
  server: FastifyInstance | null = null
  readonly partitionCount: number
  readonly partitions = new PartitionProcesses(this)
  /** The node's simulated disk, or null if the node stores no files. */
  readonly disk: Disk | null
  readonly #world: World
  /** A simulated process that belongs to no host. It runs the events that no fault may affect. */
  readonly #outside: Process
  readonly #makeApp: MakeApp
  #link: EdgeLink | null = null
  #subscriptions: Subscriptions | null = null
  #startCount = 0
  #stopping = false
  #ownerProcess: OwnerProcess | null = null

  constructor(world: World, outside: Process, number: number, makeApp: MakeApp, disk: Disk | null, partitionCount: number) {
    this.partitionCount = partitionCount
    this.#world = world
    this.#outside = outside
    this.#makeApp = makeApp
    this.disk = disk
    this.name = `node-${number}`
    this.host = `10.0.0.${number}`
  }

  /** The owner process, which is the agent if the app has partitions. */
  get owner(): Process | null {
    return this.#ownerProcess?.process ?? null
  }

  get processes(): Process[] {
    const partitions = this.partitions.running.map(({ process }) => process)
    return [this.edge, this.owner, this.reader, ...partitions].filter((process) => process?.alive === true) as Process[]
  }

  /** The watchers of the edge. Use this property in the edge's process, while the node accepts requests. */
  get subscriptions(): Subscriptions {
    this.#subscriptions ??= new Subscriptions(this.#link as EdgeLink, () => ({ watchIdentityMs: limitTable.watchIdentityMs.default }))
    return this.#subscriptions
  }

  get #dataDir(): string {
    return this.disk?.folder ?? 'nowhere'
  }

  get #path(): string {
    return `/run/${this.name}/${this.#startCount}`
  }

  newProcess(role: string): Process {
    const process = this.#world.newProcess(`${this.name}.${role}`, this.host)
    process.skewMs = this.skewMs
    return process
  }

  start(): void {
    // The node may be running already, because two faults can both kill it and then both restart it.
    if (this.edge?.alive) return
    this.#startCount += 1
    this.#stopping = false
    const edge = this.newProcess('edge')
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
    const link = new EdgeLink({
      connect: () => connect(path),
      unavailableMsMax: 30_000,
      waitingMax: 1_000_000,
      waitingUnitsMax: 1024 ** 3,
    })
    // Without `apart`, the edge also passes the request, which only an app in the same process can take.
    const identify = link.identify.bind(link)
    link.identify = (headers) => identify(headers)
    this.#link = link
    this.#subscriptions = null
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
    const reader = this.newProcess('reader')
    this.reader = reader
    const heartbeats = new QueryHeartbeats()
    watchHeartbeats(edge, reader, heartbeats)
    this.disk?.mountReadOnly(reader)
    reader.exitHandlers.push(() => this.#scheduleRestart(edge, () => this.#startReader(edge)))
    const { definition } = this.#makeApp(this.name, this.version)
    this.#world.schedule(0, reader, () => void openReader({ definition, dataDir: this.#dataDir, path: `${this.#path}/reader`, heartbeats }))
  }

  #startOwner(edge: Process, previousOwner: PreviousOwner | null): void {
    const path = this.#path
    const started = startOwnerProcess(this, {
      role: this.partitionCount === 1 ? 'owner' : 'agent',
      parent: edge,
      path,
      previousOwner,
      loadMs: 0,
      open: (options) => openNode({ ...options, startPartition: (launch) => this.partitions.start(launch, path) }),
      onReady: (app) => {
        if (this.#ownerProcess === started) this.app = app
      },
      onExit: (ended) => {
        if (this.#ownerProcess === started) this.app = null
        // The next owner process gets a new copy of the files, so the reader must restart to open that copy.
        if (this.disk !== null) this.reader?.kill('its files are gone')
        this.#scheduleRestart(edge, () => this.#startOwner(edge, ended))
      },
    })
    this.#ownerProcess = started
    this.app = null
    this.disk?.mount(started.process, () => network.hasPower(this.host))
  }

  appOptions(): ReturnType<OwnerHost['appOptions']> {
    const reader = new ReaderLink(`${this.#path}/reader`)
    const { definition } = this.#makeApp(this.name, this.version)
    const { identify, options } = definition
    return {
      definition,
      performRunner: this.performRunnerFor?.(definition),
      dataDir: this.#dataDir,
      leaveQueue: false,
      nodeIdentity: { name: `${this.host}-0`, life: `life-${this.name}-${this.#startCount}` },
      version: '0',
      now: this.now,
      openLoader: async (partition) =>
        partition === undefined ? reader : { load: (message, timeoutMs) => reader.load({ ...message, partition }, timeoutMs) },
      identify: async (headers) =>
        identify === null ? { tenant: 'default', caller: '' } : identifyCaller(identify, options.handlerTimeoutMs, headers),
      services: {} as never,
    }
  }

  /** Returns the process of a random partition. Returns the owner process or the agent if the node runs no partition. */
  someOwner(random: Random): Process | null {
    const { running } = this.partitions
    return running.length === 0 ? this.owner : random.pick(running).process
  }

  /**
   * Simulates SIGTERM: the node hands over ownership of home, responds to the requests in flight, and exits. Call this
   * method from a process that is not part of the node.
   */
  async terminate(): Promise<void> {
    const { edge } = this
    const world = this.#world
    if (!edge?.alive || this.#stopping) return
    world.log(`${this.name} receives a stop request`)
    this.#stopping = true
    await new Promise<void>((resolve) => {
      const done = (): void => void world.schedule(0, this.#outside, resolve)
      edge.exitHandlers.push(done)
      world.schedule(0, edge, () => void Promise.resolve(this.#link?.finishCommands(finishMsMax)).then(done))
    })
    if (!edge.alive) return
    const { owner } = this
    const killTimer = world.schedule(shutdownMsMax, edge, () => owner?.kill('it did not stop in time'))
    if (owner?.alive)
      await new Promise<void>((resolve) => {
        owner.exitHandlers.push(() => void world.schedule(0, this.#outside, resolve))
        this.#ownerProcess?.stop()
      })
    killTimer.isActive = false
    this.reader?.kill('stopped')
    world.schedule(0, edge, () => this.#link?.close())
    await world.sleep(50)
    edge.kill('stopped')
  }
}

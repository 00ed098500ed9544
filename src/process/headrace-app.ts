/**
 * Implements the app object that `defineApp` returns. When the app is started through this object, its owner runs in
 * the current process, and queries use separate database connections.
 */
import { randomUUID } from 'node:crypto'
import { type AnyCommand, type Command, isInternal } from '../app/command.ts'
import type { App, DeadLetterBox, Enqueued, FollowUpBox, Outcome, StartOptions, SubmitOptions } from './app-contract.ts'
import { type Definition, commandSourceOf } from '../app/definition.ts'
import { serializeCaller, identifyCaller, type IdentifyOptions, identityRule } from '../app/identify-caller.ts'
import { serializeInput } from '../app/input-json.ts'
import type { Query } from '../app/query.ts'
import { routingValueIn } from '../app/routing.ts'
import { noCounts, type Readers } from '../home/contract.ts'
import { homeServerOf } from '../home/file-locations.ts'
import { openReaders } from '../home/open-query-readers.ts'
import { keepDataPrivate } from '../home/file-permissions.ts'
import type { CommandMessage, Link, NodeAddress, OwnerStatus, QueryMessage, Settled, Taken } from '../link/contract.ts'
import { forward } from '../link/forward.ts'
import { StopDeadline } from '../link/stop-deadline.ts'
import { withTracing } from '../link/tracing.ts'
import { abortable } from '../owner/abortable-wait.ts'
import { refuseInLiveLoad } from '../owner/live/nested-queries.ts'
import { refuseWatchInCachedLoad, withCachedCaller } from '../owner/queries/cached-loads.ts'
import { createQueryLoader } from '../owner/queries/query-executor.ts'
import { newNodeIdentity } from '../cluster/node-identity.ts'
import type { OpenAppOptions, RunningApp } from '../cluster/open-app.ts'
import { openNode } from '../partitions/open-node.ts'
import { locationOf } from '../partitions/partition-definition.ts'
import { checkNames } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../std/async/timeout.ts'
import { notify } from '../std/diagnostics.ts'
import { iterateResults } from '../watch/result-iterator.ts'
import { Subscriptions } from '../watch/subscriptions.ts'
import { isBundled, version } from './package-info.ts'
import { startInProcess } from './partitions-in-process.ts'
import { withIndexAdvice } from '../operate/costs/index-advice.ts'

/** The wait is limited, because a database server may be unresponsive. */
const readersCloseMsMax = 500

type ReadersByPartition = ReadonlyMap<number | undefined, Readers>

interface Running {
  readonly owner: RunningApp
  /** The connections for queries, by partition if each partition has its own database. */
  readonly readers: ReadersByPartition
}

/** The dependencies that a test of an app can replace. */
export type AppDependencies = Pick<OpenAppOptions, 'now' | 'wrapOpenHome' | 'performRunner' | 'onOpen' | 'cancelChecker'>

export class HeadraceApp implements App {
  readonly kind = 'headrace-app'
  /** True if the copy of Headrace that defined this app is part of a user's bundle. Another copy cannot run such an app. */
  readonly isBundled = isBundled
  readonly definition: Definition
  readonly deadLetters: DeadLetterBox
  readonly followUps: FollowUpBox
  readonly link: Link
  readonly #stopDeadline = new StopDeadline(() => this.definition.options.stopTimeoutMs)
  #starting: Promise<Running> | null = null
  #running: Running | null = null
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping', `The app '${this.name}' was stopped.`))
  #failure: unknown = null
  readonly #subscriptions: Subscriptions
  readonly #addresses = new Set<NodeAddress>()
  readonly #dependencies: AppDependencies

  constructor(definition: Definition, dependencies: AppDependencies = {}) {
    this.definition = definition
    this.#dependencies = dependencies
    const owner = (): RunningApp => this.#owner()
    const link = forward(owner)
    this.link = { ...link, identity: identityRule(this.definition), take: withTracing(link.take) }
    this.#subscriptions = new Subscriptions(this.link, () => definition.options)
    this.#lifetime.onClose(() => this.#subscriptions.close())
    this.deadLetters = {
      list: async (options = {}) => {
        checkNames('deadLetters.list()', options, ['after', 'limit'])
        const { after = 0, limit = 100 } = options
        return owner().operations.deadLetters({ after, limit })
      },
      get: async (position) => owner().operations.deadLetter(position),
      redrive: async (position) => owner().operations.redrive(position),
      drop: async (position) => owner().operations.drop(position),
      blockedKeys: async () => owner().operations.blockedKeys(),
    }
    this.followUps = {
      list: async (options = {}) => {
        checkNames('followUps.list()', options, ['after', 'limit', 'command', 'key', 'name'])
        const { after = 0, limit = 100, command, key, name } = options
        return link.operations.followUps({ after, limit, command, key, name })
      },
      get: link.operations.followUp,
      cancel: link.operations.cancelFollowUp,
      retry: link.operations.retryFollowUp,
      giveUp: link.operations.giveUpFollowUp,
      allowPerform: link.operations.allowPerform,
    }
  }

  get name(): string {
    return this.definition.name
  }

  async start(options: StartOptions = {}): Promise<void> {
    checkNames('start()', options, ['dataDir', 'queue'])
    const before = this.#lifetime.isClosed ? 'stopped' : this.#starting !== null ? 'started' : null
    if (before !== null) throw new HeadraceError('app-invalid', `The app '${this.name}' was already ${before}. Define a new app.`)
    this.#starting = this.#start(options)
    try {
      this.#running = await this.#starting
    } catch (error) {
      this.#failure = error
      throw error
    }
    this.#announceAddress()
  }

  listens(address: NodeAddress): () => void {
    this.#addresses.add(address)
    this.#announceAddress()
    return () => void (this.#addresses.delete(address) && this.#announceAddress())
  }

  /** Of several HTTP servers, one that Headrace created is preferred, and then a plugin that has an operator port. */
  #announceAddress(): void {
    const all = [...this.#addresses]
    const address =
      all.find(([, operationsUrl, isOwnServer]) => operationsUrl === undefined || isOwnServer) ??
      all.find(([, operationsUrl]) => operationsUrl !== null) ??
      all[0]
    if (address !== undefined) this.#running?.owner.operations.reached(...address).catch(() => undefined)
  }

  async #start({ dataDir: dataDirOption, queue }: StartOptions): Promise<Running> {
    const dataDir = dataDirOption ?? this.definition.options.dataDir
    const definition = queue === undefined ? this.definition : { ...this.definition, ...commandSourceOf(queue) }
    const { databases, options } = definition
    keepDataPrivate({ ...definition, dataDir }, dataDirOption === undefined && options.isDataDirDefault)
    const readers = new Map<number | undefined, Readers>()
    try {
      const owner = await openNode({
        startPartition: startInProcess,
        definition,
        dataDir,
        ...this.#dependencies,
        nodeIdentity: newNodeIdentity(),
        version,
        leaveQueue: queue === 'none',
        stopping: this.#lifetime.signal,
        stopDeadline: this.#stopDeadline,
        previousOwner: null,
        services: {},
        watch: null,
        identify: (headers, request) => identifyCaller(definition.identify as IdentifyOptions, options.queryTimeoutMs, headers, request),
        openLoader: async (partition) => {
          const location = { ...locationOf({ dataDir, databases }, partition), statementTimeoutMs: options.statementTimeoutMs }
          const opened = readers.get(partition) ?? (await openReaders(location))
          readers.set(partition, opened)
          return withIndexAdvice(createQueryLoader(definition, opened, true), definition, opened)
        },
      })
      return { owner, readers }
    } catch (error) {
      // Ignore errors from the cleanup, so that they don't hide the reason why the app failed to start.
      await closeReaders(readers).catch(() => undefined)
      throw error
    }
  }

  announceStop(delayMs: number): void {
    this.#stopDeadline.begin(delayMs)
  }

  stop(): Promise<void> {
    return this.#lifetime.close(async () => {
      this.#stopDeadline.begin()
      // A file must be closed, because the next start needs its lock. On a server, the next owner fences off this one.
      if (homeServerOf(this.definition) === undefined) return this.#stop()
      if ((await withTimeout(this.#stop(), this.#stopDeadline.msUntil('owner'))) !== timedOut) return
      const message = 'The app did not stop within stopTimeoutMs. Its connections close in the background.'
      notify(this.name, 'warn', message)
    })
  }

  async #stop(): Promise<void> {
    // Stop a running app without awaiting anything first, so that commands submitted after this call are refused.
    const running = this.#running ?? (await this.#starting?.catch(() => null)) ?? null
    try {
      await running?.owner.stop()
    } finally {
      await closeReaders(running?.readers ?? new Map())
    }
  }

  async status(): Promise<OwnerStatus> {
    if (this.#running !== null) return this.#running.owner.status()
    const isStopped = this.#lifetime.isClosed
    const state = this.#failure !== null ? 'failed' : isStopped ? 'stopped' : 'starting'
    const reason: unknown = this.#failure ?? (isStopped ? this.#lifetime.signal.reason : this.#notStarted())
    return {
      state,
      reason: errorMessage(reason),
      inFlight: 0,
      expectedWaitMs: 0,
      counts: noCounts,
      cache: null,
    }
  }

  async submit<Name extends string, Input, Output, Result, Code extends string>(
    command: Command<Name, Input, Output, Result, Code>,
    input: NoInfer<Input>,
    options: SubmitOptions = {},
  ): Promise<Outcome<Result, Code>> {
    checkCall('submit()', 'command', command, options)
    const settled = await this.#send(this.#message(command.name, input, options), false, options.signal)
    return JSON.parse((settled as Settled).body) as Outcome<Result, Code>
  }

  async enqueue<Name extends string, Input, Output, Result, Code extends string>(
    command: Command<Name, Input, Output, Result, Code>,
    input: NoInfer<Input>,
    options: SubmitOptions = {},
  ): Promise<Enqueued<Result, Code>> {
    checkCall('enqueue()', 'command', command, options)
    const message = this.#message(command.name, input, options)
    const known = await this.#send(message, true, options.signal)
    const partitionBy = this.definition.commands.get(message.command)?.options.partitionBy
    const routingValue = routingValueIn(partitionBy, message) ?? undefined
    const address = { command: message.command, tenant: message.tenant, id: message.id, routingValue }
    return {
      id: message.id,
      outcome: async (waiting = {}) => {
        checkNames('outcome()', waiting, ['signal'])
        const { signal = new AbortController().signal } = waiting
        const settled = known ?? (await this.link.awaitOutcome(address, signal))
        return JSON.parse(settled.body) as Outcome<Result, Code>
      },
    }
  }

  async query<Name extends string, Input, Output, Result>(
    query: Query<Name, Input, Output, Result>,
    input: NoInfer<Input>,
    options: Omit<SubmitOptions, 'id'> = {},
  ): Promise<Result> {
    checkCall('query()', 'query', query, options)
    refuseInLiveLoad(this.name, query.name)
    const message = withCachedCaller(this.name, this.#queryMessage(query.name, input, options))
    return JSON.parse(await this.link.ask(message, options.signal)) as Result
  }

  watch<Name extends string, Input, Output, Result>(
    query: Query<Name, Input, Output, Result>,
    input: NoInfer<Input>,
    options: Omit<SubmitOptions, 'id'> = {},
  ): AsyncIterableIterator<Result> {
    checkCall('watch()', 'query', query, options)
    refuseInLiveLoad(this.name, query.name)
    refuseWatchInCachedLoad(this.name, query.name)
    this.#lifetime.throwIfClosed()
    return iterateResults({
      subscriptions: this.#subscriptions,
      message: this.#queryMessage(query.name, input, options),
      signals: [options.signal, this.#lifetime.signal],
      onInterrupt: ({ message }) => notify(this.name, 'warn', `The live query '${query.name}' is retried: ${message}`),
    })
  }

  #queryMessage(query: string, input: unknown, { tenant = 'default', caller }: Omit<SubmitOptions, 'id'>): QueryMessage {
    return {
      query,
      tenant,
      caller: serializeCaller(caller),
      input: serializeInput(`query '${query}'`, input, this.definition.options),
      isFromApp: true,
    }
  }

  #message(command: string, input: unknown, { id = randomUUID(), tenant = 'default', caller }: SubmitOptions): CommandMessage {
    return {
      command,
      tenant,
      id,
      caller: serializeCaller(caller),
      input: serializeInput(`command '${command}'`, input, this.definition.options),
      patient: false,
      prompt: false,
      again: false,
      suspect: false,
    }
  }

  /** If `keep` is true, resolves with null when the command is persisted before it has an outcome. */
  #send(message: CommandMessage, keep: boolean, signal: AbortSignal | undefined): Promise<Settled | null> {
    let handle: Taken | undefined
    const outcome = new Promise<Settled | null>((resolve, reject) => {
      handle = this.link.take(message, { settled: resolve, kept: () => resolve(null), refused: reject })
      if (keep) handle.keep()
    })
    if (signal === undefined) return outcome
    return abortable(outcome, signal).catch((error: unknown) => {
      // Persist the command, or the owner would count the aborted caller as waiting until the command is applied.
      if (signal.aborted && !keep) handle?.keep()
      throw error
    })
  }

  #owner(): RunningApp {
    if (this.#running === null) throw this.#notStarted()
    return this.#running.owner
  }

  #notStarted(): HeadraceError {
    return new HeadraceError('app-not-started', `The app '${this.name}' is not started: await app.start() first.`)
  }
}

const callNames = { command: ['id', 'tenant', 'caller', 'signal'], query: ['tenant', 'caller', 'signal'] }

/** Checks at run time what otherwise only TypeScript would check. */
function checkCall(method: string, kind: 'command' | 'query', called: { readonly name: string }, options: object): void {
  if (typeof called?.name !== 'string') {
    const received = typeof called === 'string' ? 'its name' : called === null ? 'null' : `a value of type ${typeof called}`
    throw new HeadraceError(`${kind}-unknown`, `${method} takes the ${kind} that ${kind}('…', { … }) returned, not ${received}.`)
  }
  const command = called as AnyCommand
  if (command.kind === 'command' && isInternal(command))
    throw new HeadraceError('command-unknown', `${method} cannot send '${called.name}', which is internal. Send it with followUp().`)
  checkNames(method, options, callNames[kind])
}

async function closeReaders(readers: ReadersByPartition): Promise<void> {
  await withTimeout(Promise.all([...readers.values()].map((each) => each.close())), readersCloseMsMax)
}

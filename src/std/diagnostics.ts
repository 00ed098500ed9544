/**
 * The events that Headrace's components publish on `node:diagnostics_channel`. An event object is built only if its
 * channel has subscribers. `operate/observe` turns these events into metrics, traces and logs. An event that carries
 * the types of a higher folder is declared in that folder.
 */
import { type Channel, channel } from 'node:diagnostics_channel'
import type { AttentionSource } from './attention-contract.ts'

export interface DiagnosticEvents {
  /** A command was accepted or refused. Also published when an accepted command is refused later because too many commands are waiting. */
  'headrace:admission': {
    readonly app: string
    readonly command: string
    readonly answer: 'taken' | string
    readonly refused?: { readonly tenant: string; readonly id: string; readonly reason: string }
  }
  /** The cost of the handlers in one attempt to apply a batch, by command name. Also published for a failed attempt. */
  'headrace:costs': {
    readonly app: string
    readonly costs: readonly {
      readonly command: string
      readonly attempts: number
      readonly ms: number
      readonly outsideMs: number
      readonly roundTrips: number
      readonly fallbacks: readonly { readonly reason: string; readonly count: number }[]
    }[]
  }
  'headrace:outcome': {
    readonly app: string
    readonly command: string
    readonly status: 'committed' | 'rejected' | 'failed'
    readonly code: string | null
    readonly ms: number
    readonly repeated: boolean
  }
  /** A handler has rejected a follow-up or a scheduled command, so no caller receives the rejection. */
  'headrace:follow-up-rejected': { readonly app: string; readonly command: string; readonly code: string }
  /** A batch failed, and is retried or split. */
  'headrace:retry': { readonly app: string; readonly commands: number; readonly way: 'whole' | 'split' | 'alone'; readonly error: unknown }
  /**
   * A batch that contains this command conflicted with another transaction and backed off. The cause is a locked row, a
   * deadlock or a serialization failure.
   */
  'headrace:conflict': { readonly app: string; readonly command: string }
  'headrace:dead-letter': {
    readonly app: string
    readonly command: string
    readonly key: string
    readonly id: string
    readonly position: number
    readonly code: string
    readonly message: string
    /** Where the app's code threw, as in the dead letter. */
    readonly stack?: string | undefined
  }
  /** The owner has learned how a call of `perform` ended. `failure` is null if the call succeeded. */
  'headrace:perform': {
    readonly app: string
    readonly command: string
    readonly id: string
    readonly attempt: number
    readonly ms: number
    readonly failure: { readonly code: string; readonly message: string; readonly stack?: string | undefined } | null
  }
  /** Waiting commands were persisted in home. */
  'headrace:append': { readonly app: string; readonly commands: number; readonly ms: number }
  'headrace:query': { readonly app: string; readonly query: string; readonly ms: number; readonly ok: boolean }
  /** A cache has called the user's load function. `cache` is the name of the cache. The query cache of an app has the name of the app. */
  'headrace:cache-load': { readonly cache: string; readonly ms: number; readonly ok: boolean }
  /** Startup recovery has finished. */
  'headrace:recovery': { readonly app: string; readonly queued: number; readonly redone: number; readonly ms: number }
  /** A global transaction, or one attempt of it, has ended. `branches` is the number of branches that wrote data. */
  'headrace:transaction': {
    readonly deployment: string
    readonly gid: string
    readonly protocol: string
    readonly end: 'committed' | 'aborted' | 'unknown'
    readonly branches: number
    readonly databases: readonly string[]
    readonly attempt: number
    /**
     * The databases whose failure ended the transaction, and the phase in which each failed. Empty if the caller, a
     * deadline or an abort signal ended the transaction.
     */
    readonly failures: readonly { readonly database: string; readonly kind: 'statement' | 'prepare' | 'commit' }[]
    readonly prepareMs: number
    readonly decideMs: number
    readonly ms: number
    /** The code of the error that ended the transaction. Null if the transaction committed. */
    readonly code: string | null
  }
  /** Recovery resolved a prepared branch that another process or a crash had left behind. */
  'headrace:recovery-branch': {
    readonly deployment: string
    readonly gid: string
    readonly participant: string
    readonly end: 'committed' | 'aborted' | 'heuristic'
  }
  /**
   * The result of one recovery pass. `oldestMs` is the time since the oldest in-doubt branch was first seen.
   * `unfinished` counts the transactions whose commit or rollback is not yet confirmed, for all of the deployment's
   * open coordinators in this process.
   */
  'headrace:recovery-pass': {
    readonly deployment: string
    readonly inDoubt: number
    readonly oldestMs: number
    readonly resolved: number
    readonly heuristics: number
    readonly unfinished: number
    readonly away: readonly string[]
    readonly ms: number
  }
  /**
   * A saga, TCC transaction or three-phase commit made progress. `kind` is 'saga', 'tcc' or 'three-phase'. After a
   * failure, `code` is the error code.
   */
  'headrace:saga': {
    readonly kind: string
    readonly name: string
    readonly id: string
    readonly event:
      | 'started'
      | 'claimed'
      | 'call'
      | 'called'
      | 'retry'
      | 'failed'
      | 'turned'
      | 'completed'
      | 'undone'
      | 'parked'
      | 'redriven'
      | 'lost'
    /**
     * The step or participant that the event concerns. `operation` is the operation that is called on it. Both are
     * empty if the event concerns the whole run.
     */
    readonly branch: string
    readonly operation: string
    readonly attempt: number
    readonly code: string | null
    /** The duration of the call or of the whole run that has just ended. 0 if the event ends neither a call nor a run. */
    readonly ms: number
  }
  /**
   * The number of running and parked runs in the saga log, for each saga, TCC or three-phase commit definition. The
   * counts include the runs that other processes work on.
   */
  'headrace:saga-census': {
    readonly deployment: string
    readonly runs: readonly {
      readonly kind: string
      readonly name: string
      readonly status: 'running' | 'parked'
      readonly count: number
      /** The age of the oldest of these runs. 0 if there are no runs. */
      readonly oldestMs: number
    }[]
  }
  /** An alert: a run can neither complete nor be undone automatically. The run stays parked until `redrive()` is called. */
  'headrace:saga-parked': {
    readonly kind: string
    readonly name: string
    readonly id: string
    readonly branch: string
    readonly operation: string
    readonly code: string
    readonly message: string
  }
  /**
   * A lock was requested, granted, refused, released or lost. `held` is the number of leases that this process holds on
   * the engine, and `waiting` is the number of its waiting callers. `waitMs` is set when a wait has ended, and `heldMs`
   * when a lease has ended.
   */
  'headrace:lock': {
    readonly engine: string
    readonly event: 'waiting' | 'granted' | 'refused' | 'released' | 'lost'
    readonly key: string
    readonly waitMs: number
    readonly heldMs: number
    readonly held: number
    readonly waiting: number
  }
  /**
   * A consumer leased a partition, handled messages, is retrying a message, moved a message to the dead letters, or
   * lost the partition. `waitMs` is the time from publication to completion of the oldest message, or null if the event
   * has no such time.
   */
  'headrace:queue': {
    readonly topic: string
    readonly group: string
    readonly partition: number
    readonly event: 'leased' | 'handled' | 'retried' | 'dead' | 'lost'
    readonly messages: number
    readonly waitMs: number | null
    /** The error code, for the events 'retried' and 'dead'. */
    readonly code: string | null
  }
  /**
   * Reports that one call to the queue engine has persisted messages, or that a published message was refused. `waitMs`
   * is how long the oldest of the messages waited, from its publish call until it was persisted.
   */
  'headrace:queue-publish': {
    readonly topic: string
    readonly event: 'kept' | 'refused'
    readonly messages: number
    /** The number of messages whose id was already waiting in the queue. */
    readonly duplicates: number
    readonly waitMs: number | null
    /** The error code, for the event 'refused'. */
    readonly code: string | null
  }
  /**
   * Requests what waits for an operator in this process. Each open queue, orchestrator and coordinator calls `add`
   * synchronously, while this event is being published (see `attention-sources.ts`).
   */
  'headrace:attention-look': { readonly add: (source: AttentionSource) => void }
  /** A message that an operator should read. */
  'headrace:notice': {
    readonly app: string
    readonly level: 'info' | 'warn' | 'error'
    readonly message: string
    readonly details?: Readonly<Record<string, unknown>>
  }
}

type Notice = DiagnosticEvents['headrace:notice']

export type DiagnosticName = keyof DiagnosticEvents

/** Node.js references a channel without subscribers only weakly, and would create it again after each garbage collection. */
const channels = new Map<DiagnosticName, Channel>()

function channelOf(name: DiagnosticName): Channel {
  return channels.getOrInsertComputed(name, () => channel(name))
}

export function publish<Name extends DiagnosticName>(name: Name, build: () => DiagnosticEvents[Name]): void {
  const target = channelOf(name)
  if (target.hasSubscribers) target.publish(build())
}

/** Use this check when the data for an event must be collected before `publish` is called. */
export function hasSubscribers(name: DiagnosticName): boolean {
  return channelOf(name).hasSubscribers
}

/** Returns a function that unsubscribes. */
export function listen<Name extends DiagnosticName>(name: Name, listener: (event: DiagnosticEvents[Name]) => void): () => void {
  const target = channelOf(name)
  const subscriber = (event: unknown): void => listener(event as DiagnosticEvents[Name])
  target.subscribe(subscriber)
  return () => target.unsubscribe(subscriber)
}

/** Publishes a message that an operator should read. */
export function notify(app: string, level: Notice['level'], message: string, details?: Notice['details']): void {
  publish('headrace:notice', () => ({ app, level, message, ...(details !== undefined && { details }) }))
}

/** Implements the deprecated members of an app object, using the app's link to the owner. */
import { randomUUID } from 'node:crypto'
import type { Enqueued } from '../../process/app-contract.ts'
import type { Definition } from '../../app/definition.ts'
import { serializeInput } from '../../app/input-json.ts'
import { keyOf } from '../../app/command-key.ts'
import type { ResolvedOptions } from '../../app/options.ts'
import type { CommandMessage, Link, OwnerStatus, Settled } from '../../link/contract.ts'
import { validateCommand, requireCommand } from '../../owner/admission/validate.ts'
import { partitionOf } from '../../components/queue/partition.ts'
import { deferred } from '../../std/async/deferred.ts'
import { withOldFields } from '../../std/options/deprecation.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { AppStatus, Gateway, InPartition, OldApp, OutcomeState, Receipt } from './app-contract.ts'
import { oldLimits, type OldLimits } from '../app/options.ts'

export function oldOptionsOf(options: ResolvedOptions): OldApp['options'] {
  const old = Object.entries(oldLimits).map(([name, option]) => [name, 'now' in option ? options[option.now] : 1])
  return Object.freeze({ ...options, ...(Object.fromEntries(old) as OldLimits) })
}

export function withOldCounts(status: OwnerStatus): AppStatus {
  const { counts } = status
  return { ...status, counts: withOldFields(counts, { queued: counts.waiting, queuedBytes: counts.waitingBytes }) } as AppStatus
}

export function inPartition<Keyed extends { readonly key: string }>(keyed: Keyed, { options }: Definition): Keyed & InPartition {
  return withOldFields(keyed, { partition: partitionOf(keyed.key, options.queuePartitions) })
}

/**
 * The return value of `enqueue`. Its `outcome` can be called as a function, or awaited as a promise (deprecated). The
 * outcome and the key are only fetched or computed when they are used.
 */
export class EnqueuedReceipt<Result, Code extends string> {
  readonly id: string
  readonly outcome: Enqueued<Result, Code>['outcome'] & Promise<Settled>
  readonly #message: CommandMessage
  readonly #definition: Definition

  constructor({ id, outcome }: Enqueued<Result, Code>, settled: () => Promise<Settled>, message: CommandMessage, definition: Definition) {
    this.id = id
    this.outcome = Object.assign((...args: Parameters<typeof outcome>) => outcome(...args), lazyOutcome(settled))
    this.#message = message
    this.#definition = definition
  }

  get key(): string {
    const { commands, options } = this.#definition
    const { command, input, tenant, caller } = this.#message
    const checked = validateCommand(commands, options, this.#message)
    if (!(checked instanceof Promise)) return checked.key
    // This getter cannot await an asynchronous schema. The input has passed validation, so compute the key from the raw input.
    checked.catch(() => undefined)
    return keyOf(requireCommand(commands, command), JSON.parse(input), { tenant, caller: caller === '' ? undefined : JSON.parse(caller) })
  }

  get partition(): number {
    return partitionOf(this.key, this.#definition.options.queuePartitions)
  }

  async durable(): Promise<void> {}
}

/** Keeps only the status and the body of an outcome. An owner that runs in the same process returns additional fields. */
const toStoredOutcome = ({ status, body }: Settled): Settled => ({ status, body })

function lazyOutcome(load: () => Promise<Settled>): Promise<Settled> {
  let loading: Promise<Settled> | undefined
  const promise = (): Promise<Settled> => (loading ??= load().then(toStoredOutcome))
  return {
    // biome-ignore lint/suspicious/noThenProperty: it is a promise.
    then: (resolved, rejected) => promise().then(resolved, rejected),
    catch: (rejected) => promise().catch(rejected),
    finally: (ended) => promise().finally(ended),
    [Symbol.toStringTag]: 'Promise',
  }
}

export function gatewayOf(definition: Definition, link: Link): Gateway {
  const { commands, queries, options } = definition
  const done = (settled: Settled): OutcomeState => ({ state: 'done', ...toStoredOutcome(settled) })
  const outcomeState: Gateway['outcomeState'] = async (command, tenant, id) => {
    const known = await link.outcome({ command, tenant, id })
    return known.state === 'done' ? done(known) : known
  }
  return {
    commands,
    queries,
    take: async (command, input, { id = randomUUID(), tenant = 'default' }) => {
      const text = serializeInput(`command '${command}'`, input, options)
      const plain = { caller: '', patient: false, prompt: false, again: false, suspect: false }
      return receiptOf({ command, tenant, id, input: text, ...plain }, definition, link)
    },
    outcomeState,
    waitForOutcome: async (command, tenant, id, signal) => {
      const known = await outcomeState(command, tenant, id)
      return known.state === 'pending' ? done(await link.awaitOutcome({ command, tenant, id }, signal)) : known
    },
    ask: async (query, input, signal) =>
      link.ask({ query, tenant: 'default', caller: '', input: serializeInput(`query '${query}'`, input, options) }, signal),
  }
}

/**
 * Rejects if the owner refuses the command immediately. After a later refusal, the receipt's `outcome` and `durable()`
 * reject.
 */
async function receiptOf(message: CommandMessage, definition: Definition, link: Link): Promise<Receipt> {
  const { key } = await validateCommand(definition.commands, definition.options, message)
  const result = deferred<Settled | null>()
  const refusals: HeadraceError[] = []
  result.promise.catch(() => undefined)
  const taken = link.take(message, {
    settled: result.resolve,
    kept: () => result.resolve(null),
    refused: (error) => {
      refusals.push(error)
      result.reject(error)
    },
  })
  if (refusals[0] !== undefined) throw refusals[0]
  const { command, tenant, id } = message
  const outcome = lazyOutcome(
    async () => (await result.promise) ?? link.awaitOutcome({ command, tenant, id }, new AbortController().signal),
  )
  const durable = async (): Promise<void> => {
    taken.keep()
    await result.promise
  }
  return inPartition({ id, key, outcome, durable }, definition)
}

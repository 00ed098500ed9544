/**
 * Detects a mistake that would otherwise be silent. A *plain* cancel has no routing value, so it reaches only its own
 * partition. It has *missed* if a follow-up with its name was waiting in another partition.
 *
 * Cancelling an unused name is legal, so only a lookup in the other partitions can tell. The lookups run after the
 * commit, one at a time, and only for a sample of the cancels. No command waits for them.
 */
import type { Definition } from '../../app/definition.ts'
import { byTenant, routingValueIn } from '../../app/routing.ts'
import type { Home } from '../../home/contract.ts'
import { type Finding, finding } from '../../link/doctor-report-contract.ts'
import type { NamedFollowUp } from '../../link/partition-contract.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { detach } from '../../std/async/detach.ts'
import { notify } from '../../std/diagnostics.ts'

/** An owner looks up this many cancels of each command without a pause. */
const firstLookupsMax = 4
/** The pause before each later lookup. Every lookup asks all partitions, so a partition gets the same load at any count. */
const pauseMsPerPartition = 1_000

export interface PlainCancel {
  readonly command: string
  readonly tenant: string
  readonly isByTenant: boolean
  readonly partition: number
  readonly names: readonly string[]
}

export interface CancelChecker {
  /** Called right after a commit. */
  check(cancel: PlainCancel): void
  readonly findings: readonly Finding[]
}

export type FindNamed = (name: string) => Promise<readonly NamedFollowUp[]>

/** Returns the follow-up that waits under this name in the home of one partition, as a list of at most one. */
export async function findNamedIn(
  { commands, partition }: Definition,
  home: Home,
  name: string,
  now: () => number,
): Promise<NamedFollowUp[]> {
  const [row] = await home.followUps.list({ after: 0, limit: 1, name })
  if (row?.storedAt === undefined || partition === undefined) return []
  const { command, tenant, storedAt } = row
  const partitionBy = commands.get(command)?.options.partitionBy
  const routingValue = routingValueIn(partitionBy, row)
  if (routingValue === null) return []
  return [{ command, tenant, isByTenant: partitionBy === byTenant, partition: partition.index, routingValue, ageMs: now() - storedAt }]
}

/** Returns a finding if the cancel of `name` has missed one of the follow-ups, which must have been stored before the cancel. */
export function missedCancelFinding(cancel: PlainCancel, name: string, followUps: readonly NamedFollowUp[]): Finding | null {
  const missed = followUps.find(
    ({ partition, tenant, isByTenant }) =>
      partition !== cancel.partition && (tenant === cancel.tenant || !(isByTenant || cancel.isByTenant)),
  )
  if (missed === undefined) return null
  const { command } = cancel
  const { partition, routingValue } = missed
  return finding(
    'missed-cancel',
    'warn',
    `Command '${command}' cancelled ${JSON.stringify(name)} in partition ${cancel.partition}, but the follow-up '${missed.command}' with that name waits in partition ${partition}, and was not cancelled.`,
    `Name the routing value of the follow-up: cancel: [{ name: ${JSON.stringify(name)}, routingValue: ${JSON.stringify(routingValue)} }].`,
    { command, name, routingValue },
  )
}

interface Sampling {
  lookups: number
  /** On the monotonic clock. */
  nextAt: number
  finding: Finding | null
}

/** Reports the first missed cancel of each command. The finding lasts as long as the owner, because only new code removes its cause. */
export class CancelSampler implements CancelChecker {
  readonly #app: string
  readonly #pauseMs: number
  readonly #findNamed: FindNamed
  readonly #byCommand = new Map<string, Sampling>()
  readonly #turn = new Semaphore(1)

  constructor(app: string, partitionCount: number, findNamed: FindNamed) {
    this.#app = app
    this.#pauseMs = pauseMsPerPartition * partitionCount
    this.#findNamed = findNamed
  }

  get findings(): Finding[] {
    return [...this.#byCommand.values()].flatMap((sampling) => sampling.finding ?? [])
  }

  check(cancel: PlainCancel): void {
    const sampling = this.#byCommand.getOrInsertComputed(cancel.command, () => ({ lookups: 0, nextAt: 0, finding: null }))
    const cancelledAt = performance.now()
    if (cancelledAt < sampling.nextAt) return
    // A command may cancel several kinds of follow-up, of which only one is in another partition.
    const name = cancel.names[sampling.lookups % cancel.names.length] as string
    sampling.lookups += 1
    const pauses = sampling.lookups >= firstLookupsMax
    // The pause begins after the lookup, so that lookups cannot pile up while a partition is slow.
    if (pauses) sampling.nextAt = Number.POSITIVE_INFINITY
    const lookUp = async (): Promise<void> => {
      if (sampling.finding !== null) return
      const named = await this.#findNamed(name).catch(() => [])
      // Durations are compared instead of times, because the clocks of two nodes may differ.
      const older = named.filter(({ ageMs }) => ageMs > performance.now() - cancelledAt + 1)
      sampling.finding = missedCancelFinding(cancel, name, older)
      if (sampling.finding !== null) this.#log(sampling.finding)
      else if (pauses) sampling.nextAt = performance.now() + this.#pauseMs
    }
    detach(this.#turn.use(lookUp))
  }

  #log({ check, found, remedy, details }: Finding): void {
    notify(this.#app, 'warn', `${found} ${remedy}`, { ...details, check })
  }
}

/**
 * Chooses the cheapest commit protocol that is correct for the branches of one global transaction, and explains the
 * choice.
 *
 * Invariants:
 * - The decision commits every branch that wrote. Such a branch is either prepared before the decision, or stores the
 *   decision in its own commit.
 * - At most one branch commits without being prepared.
 * - A read-only branch is not prepared. It ends last, so that it holds its locks until the transaction is decided.
 */
export type Protocol = 'none' | 'one-phase' | 'last-resource' | 'two-phase'

export interface PlanBranch {
  readonly name: string
  readonly wrote: boolean
  readonly canPrepare: boolean
  readonly canDecide: boolean
}

export interface PlanInput {
  readonly branches: readonly PlanBranch[]
  /** The name of the database or external log that stores the decision. Null if nothing can store a decision. */
  readonly home: string | null
  /** True if home is a log outside the databases, and the caller stores the decision there with a commit of its own. */
  readonly externalHome: boolean
}

export interface Plan {
  readonly protocol: Protocol | 'unavailable'
  /** The names of the branches that are prepared. They are prepared concurrently. */
  readonly prepare: readonly string[]
  /** The name of the branch that commits without being prepared, or null if there is no such branch. */
  readonly commit: string | null
  /** The database or log that stores the decision. Null if the protocol needs no stored decision. */
  readonly home: string | null
  /** The names of the read-only branches. They take no part in the commit protocol, and are ended last. */
  readonly readOnly: readonly string[]
  /** The number of times that the caller waits for a write to disk. Concurrent waits count as one. */
  readonly waitsForDisk: number
  /** Human-readable sentences that explain the plan, in the order in which the choices were made. */
  readonly reasons: readonly string[]
}

export function planCommit({ branches, home, externalHome }: PlanInput): Plan {
  const writers = branches.filter((each) => each.wrote)
  const readOnly = branches.filter((each) => !each.wrote).map((each) => each.name)
  const reasons =
    readOnly.length === 0 ? [] : [`${formatList(readOnly)} only read. Read-only branches take no part in the protocol and are ended last.`]
  const plan = (protocol: Plan['protocol'], rest: Partial<Plan>, ...why: string[]): Plan => ({
    protocol,
    prepare: [],
    commit: null,
    home: null,
    waitsForDisk: 0,
    ...rest,
    readOnly,
    reasons: [...reasons, ...why],
  })
  const names = writers.map((each) => each.name)
  const unableToPrepare = writers.filter((each) => !each.canPrepare).map((each) => each.name)

  if (writers.length === 0) {
    return plan('none', { home: externalHome ? home : null, waitsForDisk: externalHome ? 1 : 0 }, 'Nothing was written to a database.')
  }
  if (externalHome) {
    if (unableToPrepare.length > 0) {
      return plan(
        'unavailable',
        {},
        `${formatList(unableToPrepare)} cannot prepare, and the decision is stored in ${home}, outside of the databases.`,
      )
    }
    return plan('two-phase', { prepare: names, home, waitsForDisk: 3 }, `${home} stores the decision, in a commit of its own.`)
  }
  if (writers.length === 1) return plan('one-phase', { commit: names[0] as string, waitsForDisk: 1 }, `Only ${names[0]} was written to.`)
  if (unableToPrepare.length > 1)
    return plan(
      'unavailable',
      {},
      `${formatList(unableToPrepare)} cannot prepare, and a transaction may write to only one database that cannot prepare.`,
    )
  if (home === null) return plan('unavailable', {}, `${formatList(names)} were written to, and none of the databases can store a decision.`)
  const homeBranch = writers.find((each) => each.name === home)
  if (unableToPrepare.length === 1 && unableToPrepare[0] !== home) {
    return plan('unavailable', {}, `${unableToPrepare[0]} cannot prepare, so it would have to store the decision, but ${home} stores it.`)
  }
  if (homeBranch?.canDecide) {
    const prepare = names.filter((name) => name !== home)
    return plan(
      'last-resource',
      { prepare, commit: home, home, waitsForDisk: 2 },
      `${home} was written to and stores the decision. Its own commit decides the transaction, after ${formatList(prepare)} ${prepare.length === 1 ? 'is' : 'are'} prepared.`,
    )
  }
  if (homeBranch !== undefined) return plan('unavailable', {}, `${home} is home, but cannot store a decision.`)
  return plan('two-phase', { prepare: names, home, waitsForDisk: 3 }, `${home} stores the decision, but was not written to.`)
}

export interface HomeCandidate {
  readonly name: string
  readonly canPrepare: boolean
  readonly canDecide: boolean
}

/**
 * Chooses where a transaction's decision will be stored, before it is known which of its `databases` will be written
 * to. The order of preference is:
 *
 * 1. The place that the caller requested in `wanted`.
 * 2. A database that cannot prepare, because such a database must store the decision in its own commit.
 * 3. The first of the `databases` that can store decisions.
 * 4. The first of the `others` that can store decisions.
 */
export function chooseHome(databases: readonly HomeCandidate[], others: readonly HomeCandidate[], wanted: string | null): string | null {
  if (wanted !== null) return wanted
  const deciders = databases.filter((each) => each.canDecide)
  return (deciders.find((each) => !each.canPrepare) ?? deciders[0] ?? others.find((each) => each.canDecide))?.name ?? null
}

function formatList(names: readonly string[]): string {
  return names.length < 2 ? (names[0] ?? '') : `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`
}

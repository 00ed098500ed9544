/**
 * Takes the cheapest protocol that is correct for the branches of one global
 * transaction, and says why.
 *
 * What must hold:
 * - every branch that wrote is committed by the decision: it is prepared before,
 *   or it carries the decision in its own commit;
 * - at most one branch commits without being prepared;
 * - a branch that only read is not prepared; it ends last, so that its locks hold.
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
  /** The database, or the log outside of the databases, that keeps the decision. Null: there is none. */
  readonly home: string | null
  /** Whether home is a log outside of the databases, whose own commit carries the decision. */
  readonly externalHome: boolean
}

export interface Plan {
  readonly protocol: Protocol | 'unavailable'
  /** Branches that are prepared, side by side. */
  readonly prepare: readonly string[]
  /** The branch that commits without being prepared. */
  readonly commit: string | null
  /** Where the decision is kept; null when the protocol needs none. */
  readonly home: string | null
  /** Branches that only read: ended at last, without a protocol. */
  readonly readOnly: readonly string[]
  /** How often the caller waits for a disk; waits that go on side by side count once. */
  readonly waitsForDisk: number
  /** Sentences for people, in the order of the choices. */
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
 * Chooses the home of a transaction, before it is known which of its `databases`
 * will be written to. In this order: the home that was asked for; a database that
 * cannot prepare, since it must be home; the first that can keep decisions; one of
 * the `others` that can.
 */
export function chooseHome(databases: readonly HomeCandidate[], others: readonly HomeCandidate[], wanted: string | null): string | null {
  if (wanted !== null) return wanted
  const deciders = databases.filter((each) => each.canDecide)
  return (deciders.find((each) => !each.canPrepare) ?? deciders[0] ?? others.find((each) => each.canDecide))?.name ?? null
}

function formatList(names: readonly string[]): string {
  return names.length < 2 ? (names[0] ?? '') : `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`
}

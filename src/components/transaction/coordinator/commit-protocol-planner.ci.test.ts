import { describe, expect, it } from 'vitest'
import { chooseHome, type HomeCandidate, type PlanBranch, planCommit } from './commit-protocol-planner.ts'

const flags = [true, false]
/** Every possible kind of branch: all combinations of whether it wrote, can prepare and can store a decision. */
const kinds = flags.flatMap((wrote) => flags.flatMap((canPrepare) => flags.map((canDecide) => ({ wrote, canPrepare, canDecide }))))

/**
 * Returns every set of up to three branches, combined with every choice of home: one of the branches, another database,
 * an external log, or no home.
 */
function everyInput(): { branches: PlanBranch[]; home: string | null; externalHome: boolean }[] {
  const sets: PlanBranch[][] = [[]]
  for (const name of ['a', 'b', 'c']) {
    for (const set of sets.filter((each) => each.length === name.charCodeAt(0) - 97))
      for (const kind of kinds) sets.push([...set, { name, ...kind }])
  }
  return sets.flatMap((branches) => [
    { branches, home: null, externalHome: false },
    { branches, home: 'journal', externalHome: true },
    { branches, home: 'other', externalHome: false },
    ...branches.map(({ name }) => ({ branches, home: name, externalHome: false })),
  ])
}

describe('the planner, over every set of up to three branches and every home', () => {
  const inputs = everyInput()
  const writersOf = (branches: readonly PlanBranch[]): PlanBranch[] => branches.filter((each) => each.wrote)

  it('is tested with every combination', () => {
    expect(inputs.length).toBe(3 + 8 * 4 + 64 * 5 + 512 * 6)
  })

  it('either prepares or directly commits every branch that wrote, exactly once', () => {
    for (const input of inputs) {
      const plan = planCommit(input)
      if (plan.protocol === 'unavailable') continue
      const ending = [...plan.prepare, ...(plan.commit === null ? [] : [plan.commit])]
      expect([...ending].sort(), JSON.stringify(input)).toEqual(writersOf(input.branches).map((each) => each.name))
    }
  })

  it('prepares only branches that are able to prepare', () => {
    for (const input of inputs) {
      for (const name of planCommit(input).prepare) expect(input.branches.find((each) => each.name === name)?.canPrepare).toBe(true)
    }
  })

  it('never prepares a branch unless there is a home to store the decision', () => {
    for (const input of inputs) {
      const plan = planCommit(input)
      if (plan.prepare.length === 0) continue
      expect(plan.home).not.toBeNull()
      expect(plan.home).toBe(input.home)
    }
  })

  it('commits one of several branches without a prepare only if that branch is home and can store a decision', () => {
    for (const input of inputs) {
      const plan = planCommit(input)
      if (plan.commit === null || plan.prepare.length === 0) continue
      expect(plan).toMatchObject({ protocol: 'last-resource', commit: input.home })
      expect(input.branches.find((each) => each.name === plan.commit)?.canDecide).toBe(true)
    }
  })

  it('lists every branch that did not write as read-only', () => {
    for (const input of inputs) {
      expect(planCommit(input).readOnly).toEqual(input.branches.filter((each) => !each.wrote).map((each) => each.name))
    }
  })

  it('refuses a transaction only if no protocol can commit it, and always states a reason', () => {
    for (const input of inputs) {
      const plan = planCommit(input)
      expect(plan.reasons.length).toBeGreaterThan(0)
      const writers = writersOf(input.branches)
      const unable = writers.filter((each) => !each.canPrepare)
      const home = writers.find((each) => each.name === input.home)
      const possible =
        writers.length === 0 ||
        (input.externalHome
          ? unable.length === 0
          : writers.length === 1 ||
            (input.home !== null && unable.every((each) => each.name === input.home) && (home === undefined || home.canDecide)))
      expect(plan.protocol !== 'unavailable', JSON.stringify(input)).toBe(possible)
    }
  })

  it('chooses the cheapest protocol, and reports how often that protocol waits for the disk', () => {
    for (const input of inputs) {
      const plan = planCommit(input)
      const expected = { 'none': input.externalHome ? 1 : 0, 'one-phase': 1, 'last-resource': 2, 'two-phase': 3, 'unavailable': 0 }
      expect(plan.waitsForDisk).toBe(expected[plan.protocol])
      if (writersOf(input.branches).length === 1 && !input.externalHome) expect(plan.protocol).toBe('one-phase')
    }
  })
})

describe('the choice of home', () => {
  const database = (name: string, canPrepare = true, canDecide = true): HomeCandidate => ({ name, canPrepare, canDecide })

  it('is the requested database, if the caller requests one', () => {
    expect(chooseHome([database('a')], [database('b')], 'b')).toBe('b')
  })

  it('is the database that cannot prepare, because that database must commit last', () => {
    expect(chooseHome([database('a'), database('b', false)], [], null)).toBe('b')
  })

  it('is the first database that can store a decision, preferring the databases of the transaction', () => {
    expect(chooseHome([database('a', true, false), database('b'), database('c')], [database('d')], null)).toBe('b')
    expect(chooseHome([database('a', true, false)], [database('d', true, false), database('e')], null)).toBe('e')
    expect(chooseHome([database('a', true, false)], [], null)).toBeNull()
  })
})

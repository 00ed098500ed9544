/**
 * Finds the steps of a flow (`link/flow-contract.ts`) in one owner. The step log names the steps, and home has the state of
 * those that have not finished. `step-scan.ts` looks for the steps that the log lacks.
 */
import { partsOfId } from '../../home/history-search.ts'
import { byUrgency, type FoundStep, type FoundSteps, type StepSearch } from '../../link/flow-contract.ts'
import { scopedIdOf } from '../../owner/follow-ups/entry.ts'
import type { StepRecord } from './step-log.ts'
import { scanHome } from './step-scan.ts'
import { type StepDependencies, stepOfRow, stepOfWaiting, stepsOfOutcomes } from './stored-steps.ts'
import { lookUpOutcomes, shortened } from './summaries.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'

const pageRows = 100
const readsMax = 25
/** The number of logged steps without a row that are looked up among the commands. */
const lookupsMax = 200

export async function findSteps(dependencies: StepDependencies, search: StepSearch): Promise<FoundSteps> {
  const { ref, position, at, root, limit } = search
  const [own] = await lookUpOutcomes(dependencies.home, [ref])
  const scanned = search.scansHome ? await scanHome(dependencies, search) : []
  const logged = await loggedSteps(dependencies, search)
  // The log is read last, so its state of a step is the newest one.
  const byId = new Map(scanned.map((step) => [step.id, step]))
  for (const step of logged) if (step.state !== 'unknown' || !byId.has(step.id)) byId.set(step.id, step)
  const rankOf = (step: FoundStep): number => (step.root !== root ? 2 : Number(isEarlier(step, at)))
  const steps = [...byId.values()].sort((a, b) => rankOf(a) - rankOf(b) || byUrgency(a, b))
  const firstLeftOut = steps[limit]
  return {
    steps: steps.slice(0, limit),
    areSendsKnown: own?.position === position && areSendsKnown(dependencies, position),
    isCut: firstLeftOut !== undefined && rankOf(firstLeftOut) === 0,
    missingPartitions: [],
  }
}

/** A step that has committed before a command does not follow from that command. */
const isEarlier = (step: FoundStep | StepRecord, at: number): boolean => step.state === 'committed' && step.at < at

const areSendsKnown = ({ home, recorder }: StepDependencies, position: number): boolean =>
  position >= home.firstPosition && position >= recorder.steps.forgottenUpTo

async function loggedSteps(dependencies: StepDependencies, { ref, at: startedAt, root, limit }: StepSearch): Promise<FoundStep[]> {
  const { recorder, loaded } = dependencies
  const { tenant } = partsOfId(ref)
  const refOf = ({ command, number, id }: StepRecord): string => scopedIdOf({ command, tenant, number, id })
  const before = recorder.steps.ofFlow(root)
  const open = ['troubled', 'stored', 'outgoing'].flatMap((state) => [...before.values()].filter((record) => record.state === state))
  // One step more than the limit shows that the flow is cut.
  const leftOut = new Set(open.splice(limit + 1))
  await endOfTurn()
  const inHome = await lookUp(dependencies, open, refOf)
  // Steps move on while home is read, so the log is read again.
  const records = [...recorder.steps.ofFlow(root).values()].filter((record) => !leftOut.has(record))
  const groups = Map.groupBy(records, (record) => (isEarlier(record, startedAt) ? 'earlier' : record.state))
  const chosen = [...groups.values()].flatMap((group) => group.slice(0, limit + 1))
  return chosen.map((record): FoundStep => {
    const { command, id, sender, number, at, state, position, code } = record
    const step = { command, id, root, sender, at }
    if (state === 'committed' || state === 'rejected' || state === 'cancelled')
      return { ...step, state, ref: refOf(record), position, code, areSendsKnown: areSendsKnown(dependencies, position as number) }
    const found = inHome.get(id)
    if (found != null) return { ...found, root, sender }
    if (state === 'outgoing') return { ...step, state: 'unknown' }
    if (before.get(id) !== record || (found === null && loaded.stageOf(number) !== undefined)) return { ...step, state: 'waiting' }
    // A step that has failed and left no trace may have been dropped, and its outcome may have expired.
    return { ...step, state: found === null && state === 'stored' ? 'cancelled' : 'unknown' }
  })
}

/** Returns the steps by id, with null for a step that home does not have. A step is absent if a limit has ended the search. */
async function lookUp(
  { home, backlog, recorder }: StepDependencies,
  records: readonly StepRecord[],
  refOf: (record: StepRecord) => string,
): Promise<Map<string, FoundStep | null>> {
  const steps = new Map<string, FoundStep | null>()
  const withoutRow: StepRecord[] = []
  let unread = records
  for (let reads = 0; unread[0] !== undefined && reads < readsMax; reads++) {
    const first = unread[0].number
    const rows = await home.followUps.list({ after: first - 1, limit: Math.min(pageRows, unread.length) })
    const isRead = ({ number }: StepRecord): boolean => number >= first && number <= (rows.at(-1)?.number ?? number)
    for (const record of unread.filter(isRead)) {
      const row = rows.find(({ number, due }) => number === record.number && due !== null)
      if (row !== undefined) steps.set(record.id, stepOfRow(row))
      else if (record.state !== 'outgoing' && withoutRow.length < lookupsMax) withoutRow.push(record)
    }
    unread = unread.filter((record) => !isRead(record))
    await endOfTurn()
  }
  if (withoutRow.length === 0) return steps
  // The places are read in the order in which a command passes through them.
  const waiting = await home.history.waitingWithIds(withoutRow.map(refOf))
  const finished = await stepsOfOutcomes(home, await lookUpOutcomes(home, withoutRow.map(refOf)))
  for (const { id } of withoutRow) steps.set(id, null)
  for (const step of waiting.map((entry) => stepOfWaiting(entry, backlog, recorder))) steps.set(step.id, step)
  for (const step of finished)
    steps.set(step.id, { ...step, message: shortened(recorder.attemptsOf(step.ref as string, step.position as number).at(-1)?.message) })
  return steps
}

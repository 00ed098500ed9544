/**
 * Looks for the steps of a flow that the step log lacks, as after a restart. Home has no index for this, so the scan
 * reads a bounded part of each table, and may miss steps.
 */
import type { StoredFollowUp } from '../../home/follow-up-contract.ts'
import type { SearchPage } from '../../home/history-contract.ts'
import { partsOfId } from '../../home/history-search.ts'
import type { FoundStep, StepSearch } from '../../link/flow-contract.ts'
import { placeInFlow, type StepDependencies, stepOfOutcome, stepOfRow, stepOfWaiting, stepsOfOutcomes } from './stored-steps.ts'
import { shortened, summaryOfDeadLetter, summaryOfOutcome } from './summaries.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'

const pageRows = 250
const rowPagesMax = 10
/** The scan reads this many pages of the newest dead letters, and of the newest outcomes. */
const pagesMax = 4
const pageOutcomes = 500
const retriesPage = { after: { due: 1, number: 0 }, until: Number.MAX_SAFE_INTEGER, limit: 500, bytesMax: 1024 ** 2, isLookup: true }

/** Returns follow-ups of the command's tenant. If a step occurs twice, the later one has the newer state or more details. */
export async function scanHome(dependencies: StepDependencies, { ref, position, at }: StepSearch): Promise<FoundStep[]> {
  const { home, backlog, recorder } = dependencies
  const { tenant } = partsOfId(ref)
  const isCandidate = (scoped: string): boolean => partsOfId(scoped).isFollowUp && partsOfId(scoped).tenant === tenant
  const rows = (await scanRows(dependencies, position)).filter((row) => row.tenant === tenant && row.due !== null)
  const waiting = (await home.history.waiting({ before: Number.MAX_SAFE_INTEGER })).found.filter(
    ({ id, followUp }) => followUp && isCandidate(id),
  )
  const outcomes = await readPages((before?: string) => home.history.outcomes({ tenant, before, limit: pageOutcomes }))
  const letters = await readPages((before: number = Number.MAX_SAFE_INTEGER) => home.history.deadLetters({ before }))
  // An earlier outcome with a matching id belongs to a command whose id has been used again.
  const later = outcomes.filter((outcome) => isCandidate(outcome.id) && outcome.at >= at).map(summaryOfOutcome)
  const steps = [
    ...rows.map(stepOfRow),
    ...waiting.map((entry) => stepOfWaiting(entry, backlog, recorder)),
    ...(await stepsOfOutcomes(home, later.reverse())),
  ]
  for (const letter of letters.filter(({ id }) => isCandidate(id))) {
    const step = stepOfOutcome(summaryOfDeadLetter(letter), new Set([letter.position]))
    steps.push({ ...step, message: shortened(letter.message), ...placeInFlow(letter.followUp?.cause) })
  }
  for (const rejection of recorder.rejections.all.filter((each) => each.tenant === tenant))
    steps.push({ ...stepOfOutcome(rejection, new Set()), state: 'rejected', ...placeInFlow(rejection.cause) })
  return steps
}

/** Reads all rows if they are few. Otherwise reads the calls that are retried, and the rows that were stored next after the command. */
async function scanRows({ home, definition }: StepDependencies, position: number): Promise<StoredFollowUp[]> {
  const hasFew = home.followUps.count() <= rowPagesMax * pageRows
  const rows: StoredFollowUp[] = []
  let after: number | undefined = hasFew ? 0 : position
  for (let reads = 0; after !== undefined && reads < rowPagesMax; reads++) {
    const page: StoredFollowUp[] = await home.followUps.list({ after, limit: pageRows })
    rows.push(...page)
    after = page.at(-1)?.number
    await endOfTurn()
  }
  for (const { name, perform } of hasFew ? [] : definition.commands.values()) {
    if (perform === undefined) continue
    rows.push(...(await home.followUps.due({ ...retriesPage, lane: name })).rows)
    await endOfTurn()
  }
  return rows
}

async function readPages<Item, Place>(read: (before?: Place) => Promise<SearchPage<Item, Place>>): Promise<Item[]> {
  const items: Item[] = []
  let place: Place | null | undefined
  for (let pages = 0; place !== null && pages < pagesMax; pages++) {
    const { found, older }: SearchPage<Item, Place> = await read(place)
    items.push(...found)
    place = older
    await endOfTurn()
  }
  return items
}

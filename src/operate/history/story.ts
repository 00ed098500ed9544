/** Puts together the story of one command from its outcome, its dead letter, its waiting entry and the owner's memory. */
import type { Entry, Home, StoredOutcome } from '../../home/contract.ts'
import { rootOf } from '../../home/follow-up-contract.ts'
import { matchesId, partsOfId, summarizeOutcome } from '../../home/history-search.ts'
import { deadLetterRef } from '../attention/attention.ts'
import type { CommandStory, CommandSummary } from '../../link/history-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Backlog } from '../../owner/backlog/backlog.ts'
import type { FollowUpInspection } from '../../owner/follow-ups/inspect.ts'
import { scopedId } from '../../owner/outcome.ts'
import { type CommandDetails, performedCharactersMax } from './recent-commands.ts'
import type { HistoryRecorder } from './recorder.ts'
import { confirmedByHome, summaryOfDeadLetter, summaryOfOutcome, summaryOfWaiting, withDetails, withoutDuplicates } from './summaries.ts'

const followUpsMax = 100

export interface StoryDependencies {
  readonly home: Home
  readonly backlog: Backlog
  readonly recorder: HistoryRecorder
  readonly followUps: Pick<FollowUpInspection, 'sentBy'>
}

type State = { readonly outcome: StoredOutcome; readonly waiting?: undefined } | { readonly waiting: Entry; readonly outcome?: undefined }

/** Throws 'outcome-missing'. */
export async function storyOf(dependencies: StoryDependencies, ref: string): Promise<CommandStory> {
  const { home, backlog, recorder, followUps } = dependencies
  // A redrive between two reads hides a command from both of them, so a missing command is looked up again.
  const state = (await stateOf(dependencies, ref)) ?? (await stateOf(dependencies, ref)) ?? (await stateAfterRedrive(dependencies, ref))
  if (state === null) throw missingCommandError(ref)
  const { outcome, waiting } = state
  const { id, position } = outcome ?? waiting
  const deadLetter = outcome?.status === 'failed' ? await home.deadLetter(position) : null
  const details: Partial<CommandDetails> | undefined = waiting ?? deadLetter ?? rememberedDetails(recorder, position)
  const stored = outcome === undefined ? summaryOfWaiting(waiting) : summaryOfOutcome(summarizeOutcome(outcome))
  const [summary] = withDetails([deadLetter === null ? stored : summaryOfDeadLetter(deadLetter)], recorder.recent)
  const retryAt = waiting === undefined ? undefined : backlog.retryAtOf(waiting.key)
  const hasSent = outcome?.status === 'committed'
  // The stored follow-ups are read first. A follow-up that is applied in the meantime is then in both lists, and not in neither.
  const scheduled = hasSent ? await followUps.sentBy(position, followUpsMax) : []
  const sent = hasSent ? await commandsSentBy(dependencies, position) : []
  return {
    ...(summary as CommandSummary),
    key: details?.key ?? null,
    acceptedAt: details?.acceptedAt ?? null,
    input: details?.input || null,
    caller: details?.caller || null,
    traceparent: details?.traceparent ?? null,
    outcome: outcome?.body ?? null,
    performed: details?.followUp?.performed?.slice(0, performedCharactersMax) ?? null,
    cause: await causeOf(dependencies, id, details),
    attempts: recorder.attemptsOf(id, position),
    deadLetter: deadLetter && {
      ref: deadLetterRef(deadLetter),
      code: deadLetter.code,
      message: deadLetter.message,
      stack: deadLetter.stack,
      diedAt: deadLetter.diedAt,
      attempts: deadLetter.attempts,
      blocks: deadLetter.blocks,
    },
    blocked: retryAt === undefined ? null : { retryAt },
    followUps: sent,
    scheduled: scheduled.filter((followUp) => !sent.some((command) => command.id === followUp.id)),
    root: partsOfId(id).isFollowUp ? (rootOf(details?.followUp?.cause) ?? recorder.steps.rootOfStepAt(position)) : undefined,
  }
}

/** The owner remembers a rejected follow-up for longer than other commands. */
function rememberedDetails({ recent, rejections }: HistoryRecorder, position: number): Partial<CommandDetails> | undefined {
  const details = recent.at([position]).get(position)
  const rejection = rejections.all.find((each) => each.position === position)
  if (rejection === undefined) return details
  const { key, input, cause, dueAt } = rejection
  return { key, followUp: { cause, dueAt }, ...details, input: details?.input || (input ?? '') }
}

export function missingCommandError(ref: string): HeadraceError {
  const redriven = partsOfId(ref).isFollowUp ? ' If a redrive has scheduled it again, it is among the follow-ups.' : ''
  return new HeadraceError(
    'outcome-missing',
    `The command ${JSON.stringify(ref.slice(0, 400))} has no outcome, and is not waiting in home. It may still wait in a command queue or log, or its outcome may be past the retention period.${redriven}`,
  )
}

/** Reads the places in the order in which a command passes through them. */
async function stateOf({ home, backlog }: StoryDependencies, ref: string): Promise<State | null> {
  const [inMemory] = backlog.entriesInMemory(({ id }) => id === ref)
  const [waiting = inMemory] = await home.history.waitingWithIds([ref])
  const outcome = (await home.outcomes([ref])).get(ref)
  if (outcome !== undefined) return { outcome }
  return waiting === undefined ? null : { waiting }
}

/** A follow-up whose `perform` has failed gets a new number after a redrive, and so a new scoped id. */
async function stateAfterRedrive(dependencies: StoryDependencies, ref: string): Promise<State | null> {
  const parts = partsOfId(ref)
  const [later] = parts.isFollowUp ? dependencies.recorder.recent.followUpsWithId(parts.id, 1) : []
  return later !== undefined && matchesId(parts, later.id) ? stateOf(dependencies, later.id) : null
}

async function causeOf(
  { home, recorder }: StoryDependencies,
  ref: string,
  details: Partial<CommandDetails> | undefined,
): Promise<CommandStory['cause']> {
  const { tenant, isFollowUp } = partsOfId(ref)
  if (!isFollowUp) return { kind: 'caller' }
  if (details?.followUp === undefined) return null
  const { cause, dueAt } = details.followUp
  if (cause.schedule !== undefined) return { kind: 'schedule', schedule: cause.schedule, dueAt }
  // If the cause is a follow-up too, only the owner's memory has the number that its scoped id contains.
  const causeRef = recorder.recent.at([cause.position]).get(cause.position)?.id ?? scopedId(cause.command, tenant, cause.id)
  const isFound = (await home.outcomes([causeRef])).get(causeRef)?.position === cause.position
  return { kind: 'command', command: cause.command, id: cause.id, ref: isFound ? causeRef : null, dueAt }
}

/** Finds a command's follow-ups among the remembered commands, and among the newest waiting commands and dead letters. */
async function commandsSentBy({ home, recorder }: StoryDependencies, position: number): Promise<CommandSummary[]> {
  const isSent = ({ followUp }: Pick<Entry, 'followUp'>): boolean =>
    followUp !== undefined && followUp.cause.schedule === undefined && followUp.cause.position === position
  const newest = { before: Number.MAX_SAFE_INTEGER }
  const waiting = (await home.history.waiting(newest)).found.filter(isSent).map(summaryOfWaiting)
  const dead = (await home.history.deadLetters(newest)).found.filter(isSent).map(summaryOfDeadLetter)
  const finished = await confirmedByHome(home, recorder.recent.sentBy(position, followUpsMax))
  return withoutDuplicates([...waiting, ...dead, ...finished])
    .sort((a, b) => a.position - b.position)
    .slice(0, followUpsMax)
}

/** Builds the summaries of commands. The status always comes from home, and the owner's memory only adds details. */
import type { DeadLetter, Entry, Home } from '../../home/contract.ts'
import type { OutcomeSummary } from '../../home/history-contract.ts'
import { partsOfId, summarizeOutcome } from '../../home/history-search.ts'
import type { CommandSummary } from '../../link/history-contract.ts'
import { rounded } from '../../std/text/format.ts'
import type { RecentCommand, RecentCommands } from './recent-commands.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'

/** Few ids are looked up at once, because in a SQLite file each id may need its own row to be parsed. */
const lookupsMax = 25

const messageCharactersMax = 500

export const shortened = (message: string | undefined): string | undefined => message?.slice(0, messageCharactersMax)

export function summaryOfOutcome({ id: ref, position, status, code, at }: OutcomeSummary): CommandSummary {
  const { command, tenant, id } = partsOfId(ref)
  return { ref, position, command, tenant, id, status, code, at, key: null, ms: null }
}

export function summaryOfWaiting({ id: ref, position, acceptedAt, key }: Entry): CommandSummary {
  const { command, tenant, id } = partsOfId(ref)
  return { ref, position, command, tenant, id, status: 'waiting', code: null, at: acceptedAt, key, ms: null }
}

export function summaryOfDeadLetter({ id, position, code, diedAt, acceptedAt, key }: DeadLetter): CommandSummary {
  return { ...summaryOfOutcome({ id, position, status: 'failed', code, at: diedAt }), key, ms: Math.max(0, diedAt - acceptedAt) }
}

/** Adds the key and the latency to the finished commands that the owner still remembers. */
export function withDetails(summaries: readonly CommandSummary[], recent: RecentCommands): CommandSummary[] {
  const remembered = recent.at(summaries.flatMap(({ status, position }) => (status === 'waiting' ? [] : [position])))
  return summaries.map((summary) => {
    const details = remembered.get(summary.position)
    return details?.id === summary.ref ? { ...summary, key: details.key, ms: rounded(details.ms) } : summary
  })
}

export async function lookUpOutcomes(home: Home, ids: readonly string[]): Promise<CommandSummary[]> {
  const found: CommandSummary[] = []
  for (let start = 0; start < ids.length; start += lookupsMax) {
    // A read from a SQLite file does not let the owner's other work run.
    if (start > 0) await endOfTurn()
    for (const outcome of (await home.outcomes(ids.slice(start, start + lookupsMax))).values())
      found.push(summaryOfOutcome(summarizeOutcome(outcome)))
  }
  return found
}

/** Returns the summaries of the remembered commands whose outcome has neither expired nor been deleted by a redrive. */
export async function confirmedByHome(home: Home, commands: readonly RecentCommand[]): Promise<CommandSummary[]> {
  const byPosition = new Map(commands.map((command) => [command.position, command]))
  return (await lookUpOutcomes(home, [...new Set(commands.map(({ id }) => id))])).flatMap((summary) => {
    const details = byPosition.get(summary.position)
    return details === undefined ? [] : [{ ...summary, key: details.key, ms: rounded(details.ms) }]
  })
}

/** Keeps the last summary for each position, because a command can move between two reads. */
export const withoutDuplicates = (summaries: readonly CommandSummary[]): CommandSummary[] => [
  ...new Map(summaries.map((summary) => [summary.position, summary])).values(),
]

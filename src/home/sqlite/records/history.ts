/** Searches the commands of a home in a SQLite file for operators. Each call blocks the owner, so it reads only a little. */
import type { DeadLetter, Entry, HistoryStore } from '../../contract.ts'
import {
  entriesScannedMax,
  type EntrySearch,
  type OutcomeFilter,
  type OutcomeSearch,
  type OutcomeSummary,
  type SearchPage,
} from '../../history-contract.ts'
import { chooseEntries, matchesId, parsePlace, summarizeOutcome } from '../../history-search.ts'
import type { AppFile } from '../app-file.ts'
import { type OutcomeRow, outcomesIn } from './outcomes.ts'
import type { Records } from './records.ts'

/**
 * The work of one search for outcomes, in characters of stored text. It takes about a millisecond. Reading a row costs
 * as much as `rowCost` further characters, and parsing a row costs `parseFactor` times as much as reading it.
 */
const workMax = 1024 ** 2
const rowCost = 1_000
const parseFactor = 6

/** `read` runs an action on home's connection. */
export function historyReads(file: AppFile, records: Records, read: <T>(action: () => T) => T): HistoryStore {
  const searchEntries = <T>(table: string, column: string, { before, key }: EntrySearch, at: (position: number) => T) => {
    const rows = file
      .statement(
        `select position, iif(?2 is null or key = ?2, octet_length(${column}), null) as bytes
         from ${table} where position < ?1 order by position desc limit ${entriesScannedMax}`,
      )
      .all(before, key ?? null)
    const { positions, ...page } = chooseEntries(rows as { position: number; bytes: number | null }[])
    return { found: positions.map(at), ...page }
  }
  return {
    outcomes: async (search) => read(() => searchOutcomes(file, search)),
    waiting: async (search) => read(() => searchEntries('headrace_command', 'entry', search, (at) => records.commands.at(at) as Entry)),
    deadLetters: async (search) =>
      read(() => searchEntries('headrace_dead_letter', 'letter', search, (at) => records.dead.find(at) as DeadLetter)),
    waitingWithIds: async (ids) => read(() => ids.flatMap((id) => records.commands.find(id) ?? [])),
  }
}

/** A place is the number of a row, and the number of that row's first entries that remain to be examined. */
function searchOutcomes(file: AppFile, search: OutcomeSearch): SearchPage<OutcomeSummary, string> {
  const [from = Number.MAX_SAFE_INTEGER, remaining] = search.before === undefined ? [] : parsePlace(search.before, 2)
  const rows = file.statement('select n, outcomes, crc from headrace_outcome where n <= ? order by n desc').iterate(from)
  const needles = needlesOf(search)
  const found: OutcomeSummary[] = []
  let [scanned, work] = [0, 0]
  for (const row of rows as Iterable<OutcomeRow>) {
    const text = row.outcomes
    if (work >= workMax) return { found, scanned, older: `${row.n}.${countEntries(text)}` }
    work += rowCost + text.length
    if (!needles.every((needle) => text.includes(needle))) {
      scanned += countEntries(text)
      continue
    }
    work += parseFactor * text.length
    const outcomes = outcomesIn(file, row).slice(0, row.n === from ? remaining : undefined)
    for (let left = outcomes.length; left > 0; left--) {
      if (found.length === search.limit) return { found, scanned, older: `${row.n}.${left}` }
      const outcome = outcomes[left - 1] ?? null
      if (outcome === null) continue
      scanned += 1
      if ((search.status ?? outcome.status) === outcome.status && matchesId(search, outcome.id)) found.push(summarizeOutcome(outcome))
    }
  }
  return { found, scanned, older: null }
}

/** Returns texts that every row with a matching outcome contains, so that most other rows need not be parsed. */
function needlesOf({ command, tenant, id, status }: OutcomeFilter): string[] {
  const escaped = (text: string): string => JSON.stringify(text).slice(1, -1)
  return [id && `/${escaped(id)}"`, tenant && `/${escaped(tenant)}`, command && `["${escaped(command)}/`, status && `${status}",`].filter(
    (needle) => needle !== undefined,
  )
}

/** Counts the entries of a row without parsing the row. The count is too high only if an id ends like the separator. */
function countEntries(text: string): number {
  let count = 1
  for (let at = text.indexOf('],["'); at >= 0; at = text.indexOf('],["', at + 4)) count += 1
  return count
}

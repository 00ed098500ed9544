/** Implements the reads of the stored follow-ups for a home in PostgreSQL. */
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { readWithRetry, timeoutAsUnavailable } from '../batch-failures.ts'
import type { FollowUpStore } from '../follow-up-contract.ts'
import { type FencedWriter, runLongRead } from './fenced-writer.ts'
import * as sql from './follow-up-statements.ts'

export function followUpReads(participant: PostgresParticipant, writer: FencedWriter): Omit<FollowUpStore, 'change'> {
  const read = async (via: 'query' | 'lookup', ...statements: PipelineStatement[]): Promise<Row[][]> => {
    writer.throwIfFailed()
    const results = await participant[via](statements).catch((error: unknown) => {
      throw timeoutAsUnavailable(error)
    })
    return results.map(({ rows }) => rows)
  }
  const scan = async (statement: PipelineStatement): Promise<Row[]> =>
    writer.counts.followUps === 0 ? [] : readWithRetry(() => runLongRead(participant, statement))
  return {
    count: () => writer.counts.followUps,
    async summary() {
      const [[state = {}] = []] = await readWithRetry(() => read('query', sql.followUpState()))
      const [groups, accepted] = [await scan(sql.followUpGroups()), await scan(sql.acceptedFollowUps())]
      return {
        groups: groups.map(({ lane, command, count }) => ({ lane: String(lane), command: String(command), count: Number(count) })),
        accepted: accepted.map(({ number, name }) => ({ number: Number(number), name: (name ?? undefined) as string | undefined })),
        schedules: (state['schedules'] ?? null) as string | null,
        location: state['is_original'] === true ? 'original' : state['is_original'] === false ? 'copy' : 'unknown',
      }
    },
    async due(page) {
      const [rows = [], [next] = []] = await read(page.isLookup === true ? 'lookup' : 'query', ...sql.duePage(page))
      const last = rows.at(-1)
      const bytes = last === undefined ? 0 : Number(last['before']) + Buffer.byteLength(String(last['body']))
      return {
        rows: sql.followUpsIn(rows),
        isFull: rows.length === page.limit || bytes >= page.bytesMax,
        nextDue: next === undefined ? null : Number(next['due']),
      }
    },
    countDue: async (page) => Number((await read('lookup', sql.countDueFollowUps(page)))[0]?.[0]?.['count']),
    list: async (filter, purpose) =>
      sql.followUpsIn((await readWithRetry(() => read(purpose === 'loop' ? 'query' : 'lookup', sql.listFollowUps(filter))))[0] ?? []),
    async rangeEnd(after) {
      const [[end] = []] = await readWithRetry(() => read('lookup', sql.followUpRangeEnd(after)))
      return end?.['number'] == null ? null : Number(end['number'])
    },
  }
}

/** Finds the offsets at which an app starts to read a topic for which home has no position. */
import type { Session } from '../../../connections/kafka/cluster.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { groupOffsets } from './offset-mirror.ts'
import { offsetsOf, type Partition } from './topics.ts'

export type Start = 'earliest' | 'latest' | { readonly time: number } | { readonly group: string }

/** Returns the offset for each partition, by index. Throws unless every leader responds, so a wrong address fails the first start. */
export async function startOffsets(session: Session, partitions: readonly Partition[], start: Start): Promise<Map<number, number>> {
  const lookUp = async (at: Parameters<typeof offsetsOf>[2]): Promise<Map<number, number>> => {
    const offsets = new Map<number, number>()
    for (const own of Map.groupBy(partitions, ({ leader }) => leader).values())
      for (const [position, offset] of (await offsetsOf(session, own, at)).entries()) {
        if (typeof offset !== 'number') throw offset
        if (offset >= 0) offsets.set((own[position] as Partition).index, offset)
      }
    return offsets
  }
  if (typeof start === 'string') return lookUp(start === 'earliest' ? 'first' : 'end')
  const invalid = (why: string): HeadraceError =>
    new HeadraceError('option-invalid', `start of kafkaLog ${why}.`, { details: { option: 'start' } })
  if ('time' in start) {
    if (start.time > Date.now()) throw invalid(`is in the future (${new Date(start.time).toISOString()})`)
    // A partition without newer messages starts at its end. The end is read first, so that no message arrives unnoticed in between.
    return new Map([...(await lookUp('end')), ...(await lookUp(start.time))])
  }
  const committed = await groupOffsets(session, start.group, partitions)
  if (committed.size === 0)
    throw invalid(
      `names the group '${start.group}', which has no offsets for the topic '${partitions[0]?.topic}'. Name another group, or start at earliest, latest or a time`,
    )
  return new Map([...(await lookUp('first')), ...committed])
}

/** Runs one statement of a pipeline in the time zone that the session had before Headrace set it to UTC. */
import type { PipelineStatement, Result } from './pipeline.ts'

export const isUtc = (zone: string): boolean => /^(?:Etc\/)?UTC$/.test(zone)

/** The condition keeps a time zone that the handler has set itself. */
const changeZone = (from: string, to: string): PipelineStatement => ({
  text: "select set_config('timezone', $2, true) where current_setting('timezone') = $1",
  values: [from, to],
  cacheable: true,
  rows: true,
  isAuxiliary: true,
})

/** Sends `parts`, with a change of the time zone before and after the statement at `index`. Returns only the results of `parts`. */
export async function sendInZone(
  zone: string,
  parts: readonly PipelineStatement[],
  index: number,
  send: (parts: readonly PipelineStatement[]) => Promise<Result[]>,
): Promise<Result[]> {
  const statement = { ...(parts[index] as PipelineStatement), inOriginalZone: false }
  const results = await send(parts.toSpliced(index, 1, changeZone('UTC', zone), statement, changeZone(zone, 'UTC')))
  return results.toSpliced(index, 3, results[index + 1] as Result)
}

/** Runs one statement of a pipeline in the time zone that the session had before Headrace set it to UTC. */
import type { PipelineStatement, Result } from './pipeline.ts'

export const isUtc = (zone: string): boolean => /^(?:Etc\/)?UTC$/.test(zone)

const auxiliary = (text: string, zone: string): PipelineStatement => ({
  text,
  values: [zone],
  cacheable: true,
  rows: true,
  isAuxiliary: true,
})

/** The condition keeps a time zone that the handler has set itself. */
const enterSql = "select set_config('timezone', $1, true) where current_setting('timezone') = 'UTC'"
/** If the statement has set UTC itself, that zone gets another name, so that it is not mistaken for Headrace's setting later. */
const leaveSql = `select set_config('timezone', case zone when $1 then 'UTC' when 'UTC' then 'Etc/UTC' else zone end, true)
  from current_setting('timezone') as zone`

/** Sends `parts`, with a change of the time zone before and after the statement at `index`. Returns only the results of `parts`. */
export async function sendInZone(
  zone: string,
  parts: readonly PipelineStatement[],
  index: number,
  send: (parts: readonly PipelineStatement[]) => Promise<Result[]>,
): Promise<Result[]> {
  const statement = { ...(parts[index] as PipelineStatement), inOriginalZone: false }
  const results = await send(parts.toSpliced(index, 1, auxiliary(enterSql, zone), statement, auxiliary(leaveSql, zone)))
  return results.toSpliced(index, 3, results[index + 1] as Result)
}

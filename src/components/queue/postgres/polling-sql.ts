/**
 * The SQL statements for `poller.ts`. Each statement takes a JSON array of requests, and returns at most one row per
 * request. The column `ord` is the request's number, starting at 1.
 *
 * No statement waits for a locked row. Rows are looked up by their full key in subqueries, so there is no join for
 * which the planner could choose a bad plan.
 */
import { lowestPartition } from '../partition.ts'

/** `s` is the quoted name of the schema. */
export function pollingStatements(s: string) {
  const requestRows = (...extraColumns: readonly string[]): string => {
    const columns = ['topic integer', 'name text collate "C"', ...extraColumns]
    const names = columns.map((column) => column.split(' ')[0])
    return `rows from (json_to_recordset($1) as (${columns.join(', ')})) with ordinality a (${names.join(', ')}, ord)`
  }
  const ofGroup = (table: string): string => `${s}.headrace_queue_${table} r where r.topic = a.topic and r.name = a.name`
  const place = `${ofGroup('place')} and r.partition = a.partition and r.epoch = a.epoch and r.held`
  const member = `${ofGroup('member')} and r.epoch = a.epoch`
  const holds = (locking = ''): string =>
    `case when a.partition >= 0 then (select true from ${place} ${locking}) else (select true from ${member} ${locking}) end`
  const extend = (table: string, condition: string): string =>
    `update ${s}.headrace_queue_${table} r set ends = clock_timestamp() + a.ttl * interval '1 millisecond'
      from judged a where a.state = 'extended' and r.topic = a.topic and r.name = a.name and ${condition}`
  return {
    sharing: `select ord, (select count(*) from ${ofGroup('member')} and r.ends > clock_timestamp()) as consumers,
      to_json(array(select r.partition from ${ofGroup('place')} and r.partition >= 0 and not (r.held and r.ends > clock_timestamp()) order by 1))::text as free
      from ${requestRows()}`,
    // 'alone' means that the caller must call `headrace_queue_extend` for this lease. This happens if the lease has
    // ended, or if another consumer of the group has died and its messages must be released.
    extendAll: `with judged as materialized (
      select a.*, case
        when a.partition < 0 and (select min(r.ends) from ${ofGroup('member')} and r.epoch <> a.epoch) < clock_timestamp() then 'alone'
        when ${holds('for update skip locked')} then 'extended' when ${holds()} then 'locked' else 'alone' end as state
      from ${requestRows('partition integer', 'epoch bigint', 'ttl integer')}
      ), places as (${extend('place', 'a.partition >= 0 and r.partition = a.partition')}
      ), members as (${extend('member', 'a.partition < 0 and r.epoch = a.epoch')})
      select ord, state from judged, set_config('synchronous_commit', 'off', true)`,
    // A consumer should call `take` again if the lease has ended, if the next append would not send a notification, if
    // there are messages after the last one fetched, or if a delayed message becomes available in the next `within`
    // milliseconds.
    takable: `select ord from ${requestRows('partition integer', 'epoch bigint', 'taken bigint', 'within integer')}
      where ${holds()} is null or (
        select bool_or(not q.waiting
          or (select q.next - 1 > greatest(r.gone, case when q.partition < 0 then r.taken else a.taken end) from ${ofGroup('place')} and r.partition = q.partition)
            and not (select r.paused from ${ofGroup('group')})
          or ${s}.headrace_queue_next_due(a.topic, q.partition, a.name)
            <= (extract(epoch from clock_timestamp()) * 1000)::bigint + a.within)
        from ${s}.headrace_queue_part q where q.topic = a.topic and q.name = a.name
          and q.partition between case when a.partition < 0 then ${lowestPartition} else a.partition end and a.partition)`,
  } as const
}

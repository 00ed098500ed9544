/**
 * Leaves the planner one plan for each statement. A queue fills and empties faster than its
 * statistics change: the planner takes a topic for empty that has a million messages.
 *
 * What must hold for a statement on messages, dead letters or statuses (`cost.long.test.ts`):
 *
 * - It is in a function that has `plannerSettings`.
 * - One index only fits its conditions. PostgreSQL may use an index for any of its columns, so the
 *   indexes of a table spell the columns that they share differently: `topic`, `topic + 0`,
 *   `topic * 1`. Use one of the conditions below, and name no indexed column beside it.
 * - Rows are looked up by a loop or by a subquery with `limit` or `offset`. A join, `exists`, and `= any` on a
 *   later column of an index may be answered by reading all rows of a topic.
 */

/** Settings of a function. Its plans are made once for a session. */
export const plannerSettings = `set enable_seqscan = off set enable_bitmapscan = off set jit = off
  set max_parallel_workers_per_gather = 0 set plan_cache_mode = force_generic_plan`

/** The clock of the server, in milliseconds since 1970. A subquery is run once, so it can bound the scan of an index. */
export const nowMsSql = '(select (extract(epoch from clock_timestamp()) * 1000)::bigint)'

/** The part or the place of a group; its messages, by `position`; its dead letters, by `origin`. */
export const inPartition = (row: string, partition = 'p_partition', group = 'p_group'): string =>
  `${row}.topic = p_topic and ${row}.partition = ${partition} and ${row}.name = ${group}`

/** Messages that have no place in the order yet, by `due, position desc`. */
export const unsequenced = (row: string, partition = 'p_partition', group = 'p_group'): string =>
  `${row}.topic * 1 = p_topic and ${row}.partition * 1 = ${partition} and '' || ${row}.name = ${group} and ${row}.due is not null`

/** Messages or dead letters with an id. */
export const withId = (row: string, id: string, { partition, group }: { partition?: string; group?: string } = {}): string =>
  [
    `${row}.topic + 0 = p_topic and ${row}.id = ${id}`,
    ...(partition === undefined ? [] : [`${row}.partition + 0 = ${partition}`]),
    ...(group === undefined ? [] : [`${row}.name || '' = ${group}`]),
  ].join(' and ')

/** Dead letters of a group after a number, by `n * 1`. */
export const deadLettersAfter = (row: string, n: string): string =>
  `${row}.topic * 1 = p_topic and '' || ${row}.name = p_group and ${row}.n * 1 > ${n}`

/** Dead letters of a group with these numbers. No index answers `is true`. */
export const deadLettersAmong = (row: string, numbers: string): string =>
  `${row}.n = any (${numbers}) and (${row}.topic = p_topic and ${row}.name = p_group) is true`

/** A statement for when messages have left the order of a partition: counts them, and moves `head` past their dead rows. */
export const countRemovedSql = (s: string, count: string): string =>
  `update ${s}.headrace_queue_place own set gone = own.gone + ${count}, head = coalesce(
    (select m.position from ${s}.headrace_queue_message m where ${inPartition('m')} and m.position >= own.head order by m.position limit 1),
    (select r.next from ${s}.headrace_queue_part r where ${inPartition('r')})) where ${inPartition('own')}`

/** The `head` of a partition, where a scan of its messages begins. */
export const headOf = (s: string): string => `(select own.head from ${s}.headrace_queue_place own where ${inPartition('own')})`

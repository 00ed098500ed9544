/**
 * SQL fragments that leave the planner only one possible plan for each statement. A queue fills and empties faster than
 * its statistics are updated, so the planner may assume that a topic with a million messages is empty.
 *
 * Every statement on messages, dead letters or statuses must follow these rules (see `cost.long.test.ts`):
 *
 * - The statement is in a function that has `plannerSettings`.
 * - Only one index matches its conditions. PostgreSQL may use an index for any of the index's columns, so each index of
 *   a table uses a different expression for the columns that they share: `topic`, `topic + 0`, `topic * 1`. Use one of
 *   the conditions in this file, and add no condition on another indexed column.
 * - Rows are looked up in a loop, or in a subquery with `limit` or `offset`. With a join, `exists`, or `= any` on a
 *   non-leading index column, PostgreSQL may read all rows of a topic.
 */

/** With these settings, each statement is planned only once per session. */
export const plannerSettings = `set enable_seqscan = off set enable_bitmapscan = off set jit = off
  set max_parallel_workers_per_gather = 0 set plan_cache_mode = force_generic_plan`

/** A subquery, so that PostgreSQL evaluates the time only once and can use it as the bound of an index scan. */
export const nowMsSql = '(select (extract(epoch from clock_timestamp()) * 1000)::bigint)'

/**
 * Matches a partition's row in `headrace_queue_part` or `headrace_queue_place`, its messages (indexed by `position`),
 * or its dead letters (indexed by `origin`).
 */
export const inPartition = (row: string, partition = 'p_partition', group = 'p_group'): string =>
  `${row}.topic = p_topic and ${row}.partition = ${partition} and ${row}.name = ${group}`

/** Matches the messages that have no position yet. The index is sorted by `due, position desc`. */
export const unsequenced = (row: string, partition = 'p_partition', group = 'p_group'): string =>
  `${row}.topic * 1 = p_topic and ${row}.partition * 1 = ${partition} and '' || ${row}.name = ${group} and ${row}.due is not null`

/** Matches messages or dead letters. */
export const withId = (row: string, id: string, { partition, group }: { partition?: string; group?: string } = {}): string =>
  [
    `${row}.topic + 0 = p_topic and ${row}.id = ${id}`,
    ...(partition === undefined ? [] : [`${row}.partition + 0 = ${partition}`]),
    ...(group === undefined ? [] : [`${row}.name || '' = ${group}`]),
  ].join(' and ')

/** The matching index is sorted by `n * 1`. */
export const deadLettersAfter = (row: string, n: string): string =>
  `${row}.topic * 1 = p_topic and '' || ${row}.name = p_group and ${row}.n * 1 > ${n}`

/** `is true` prevents the planner from using an index on the topic and the group. */
export const deadLettersAmong = (row: string, numbers: string): string =>
  `${row}.n = any (${numbers}) and (${row}.topic = p_topic and ${row}.name = p_group) is true`

/**
 * Runs after messages have been removed from a partition's delivery order. It adds them to the count `gone`, and
 * advances `head`, so that later scans skip their dead tuples.
 */
export const countRemovedSql = (s: string, count: string): string =>
  `update ${s}.headrace_queue_place own set gone = own.gone + ${count}, head = coalesce(
    (select m.position from ${s}.headrace_queue_message m where ${inPartition('m')} and m.position >= own.head order by m.position limit 1),
    (select r.next from ${s}.headrace_queue_part r where ${inPartition('r')})) where ${inPartition('own')}`

/** A subquery for the `head` of a partition: the position at which a scan of its messages starts. */
export const headOf = (s: string): string => `(select own.head from ${s}.headrace_queue_place own where ${inPartition('own')})`

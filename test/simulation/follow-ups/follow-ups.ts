/**
 * Adds follow-ups to a history: commands that send and cancel each other, a service for `perform`, a schedule, and an
 * operator. Collects the trace that the rules check at the end.
 */
import { partitionOfValue } from '../../../dist/app/routing.js'
import type { StoredFollowUp } from '../../../dist/home/follow-up-contract.js'
import type { AppExtension } from '../app.ts'
import type { SimulationContext } from '../faults/fault.ts'
import type { Node } from '../node.ts'
import { plainName } from '../postgres/schemas.ts'
import type { Changes } from '../postgres/standby.ts'
import type { Action } from '../workload/caller.ts'
import { currentProcess, world } from '../world.ts'
import { type HandlerContext, taskCommands } from './commands.ts'
import { type OperatorRecord, startOperator } from './operator.ts'
import { Service } from './service.ts'
import { hasPerform, spreadOverPartitions, submissionsOf, type Task } from './tasks.ts'
import { type FollowUpTrace, type HandlerRun, latestOf, sentBy } from './trace.ts'

const sendTasks: Action = async (caller, id, random) => {
  for (const { tenant, task: given } of submissionsOf(id, random)) {
    const task = caller.node.partitionCount === 1 ? given : spreadOverPartitions(given, random)
    const prefer = random.chance(0.3) && { prefer: 'respond-async' }
    const headers = { 'content-type': 'application/json', 'idempotency-key': id, tenant, ...prefer }
    const payload = JSON.stringify(task)
    caller.world.log(`${caller.name} sends a task of ${tenant}: ${payload.slice(0, 2_000)}`)
    await caller.sendWithRetry({ method: 'POST', url: `/commands/task.${task.kind}`, headers, payload }, random)
  }
}

export class FollowUps {
  /** The extra actions that callers perform in addition to their usual requests. */
  readonly actions = new Array<Action>(14).fill(sendTasks)
  readonly extension: AppExtension
  readonly #context: () => SimulationContext
  readonly #service = new Service({ readClock: () => this.#readClock(), hasCommittedCause: (label) => this.#hasCommittedCause(label) })
  readonly #operator: OperatorRecord = { deadLetters: [], retriedIds: new Set(), givenUpIds: new Set() }
  readonly #runs: HandlerRun[] = []
  readonly #clock: number[] = []
  /** The labels of follow-ups whose cause is known to have committed, even if a failover has lost it since. */
  readonly #causedLabels = new Set<string>()
  readonly #lostIds = new Set<string>()
  readonly #lostDeadLetterPositions = new Set<number>()

  constructor(context: () => SimulationContext, partitionCount: number) {
    this.#context = context
    this.extension = taskCommands(
      {
        recordRun: (task, handlerContext) => this.#recordRun(task, handlerContext),
        callService: (performContext) => this.#service.call(performContext),
        wasDeadLetter: (id) => this.#operator.deadLetters.some((each) => each.id === id),
      },
      partitionCount,
    )
  }

  /** Records the times that the node's owners read, and their terms. */
  observe(node: Node): void {
    node.now = () => this.#clock[this.#readClock()] as number
    node.performRunnerFor = this.#service.runnerFor
  }

  start(): void {
    startOperator(this.#context(), this.#operator)
  }

  /** Reads the wall clock, and returns the index of that time. */
  #readClock(): number {
    const now = Date.now()
    if (now !== this.#clock.at(-1)) this.#clock.push(now)
    return this.#clock.length - 1
  }

  #recordRun(task: Task | null, { id, key, position, dueAt, performed, error }: HandlerContext): number {
    const clockIndex = this.#readClock()
    const number = this.#runs.length
    world.log(`${currentProcess().name} runs ${task?.label ?? 'the schedule'} as ${id} at ${Date.now()}: run ${number}`)
    const usesNames = (task?.cancel ?? task?.followsCancelOf) !== undefined || task?.send?.some(({ name }) => name !== undefined) === true
    const started = new Set(usesNames && currentProcess().alive ? this.#startedLabels() : [])
    this.#runs.push({ number, task, id, key, position, dueAt, performed, error, clockIndex, started })
    return number
  }

  /** A call starts with a commit that removes the name from its row. After a crash, the service may not have received it yet. */
  #startedLabels(): string[] {
    const rows = this.#context()
      .homeRows('headrace_follow_up')
      .filter(({ command, name }) => name === null && command !== 'task.tick')
    const stored = rows.map(({ body }) => JSON.parse((JSON.parse(String(body)) as StoredFollowUp).input) as Task)
    return [...this.#service.calls.map(({ task }) => task), ...stored.filter(hasPerform)].map(({ label }) => label)
  }

  #committedRuns(): HandlerRun[] {
    const numbers = this.#context()
      .rowsOf('steps', 'effect')
      .map(({ run }) => Number(run))
    return numbers.sort((a, b) => a - b).map((number) => this.#runs[number] as HandlerRun)
  }

  #hasCommittedCause(label: string): boolean {
    if (!this.#causedLabels.has(label)) for (const run of this.#committedRuns()) this.#recordCause(run)
    return this.#causedLabels.has(label)
  }

  #recordCause({ task }: HandlerRun): void {
    for (const { label } of task?.send ?? []) this.#causedLabels.add(label)
  }

  /** Records the commits that a failover of home has lost. */
  lost(commits: readonly Changes[]): void {
    for (const changes of commits) {
      for (const row of changes.get('effect')?.values() ?? []) this.#recordCause(this.#runs[Number(row?.['run'])] as HandlerRun)
      for (const [table, rows] of changes)
        for (const row of rows.values()) {
          if (row === null) continue
          if (plainName(table) === 'headrace_follow_up') this.#lostIds.add((JSON.parse(String(row['body'])) as StoredFollowUp).id)
          if (plainName(table) === 'headrace_dead_letter') this.#lostDeadLetterPositions.add(Number(row['position']))
        }
    }
  }

  /** Waits until the schedule has fired once more and nothing is left to do, or until the timeout expires. */
  async end(timeoutMs: number): Promise<FollowUpTrace> {
    const { nodes, servers, homeRows } = this.#context()
    // A follow-up that was sent while a clock was far ahead is due only when the clocks show that time again.
    const latest = latestOf(this.#clock)
    for (const node of nodes) {
      node.skewMs += Math.max(0, latest - (node.edge?.wallMs() ?? latest))
      for (const process of node.processes) process.skewMs = node.skewMs
    }
    const runsBefore = this.#runs.length
    const unfinished = (): string[] => [
      ...['headrace_follow_up', 'headrace_command', 'headrace_dead_letter'].flatMap((table) =>
        homeRows(table).map((row) => `${table} still has ${JSON.stringify(row).slice(0, 600)}`),
      ),
      ...servers.flatMap(({ name, prepared }) => (prepared.size > 0 ? [`${name} still has a prepared transaction`] : [])),
      ...(this.#runs.slice(runsBefore).some(({ task }) => task === null) ? [] : ['the schedule no longer fires']),
    ]
    for (const since = world.now; unfinished().length > 0 && world.now - since < timeoutMs;) await world.sleep(250)
    const runs = this.#committedRuns()
    const partitionOf = (key: string): number => partitionOfValue(key, nodes[0]?.partitionCount ?? 1)
    const deadIds = new Set(this.#operator.deadLetters.map(({ id }) => id))
    const deadLetters = this.#operator.deadLetters.filter(({ position }) => !this.#lostDeadLetterPositions.has(position))
    const recorded = { ...this.#operator, calls: this.#service.calls, clock: this.#clock, deadIds, deadLetters, lostIds: this.#lostIds }
    return { runs, sent: sentBy(runs), unfinished: unfinished(), partitionOf, ...recorded }
  }
}

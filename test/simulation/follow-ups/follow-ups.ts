/**
 * Adds follow-ups to a history: commands that send and cancel each other, a service for `perform`, a schedule, and an
 * operator. Collects the trace that the rules check at the end.
 */
import { partitionOfValue } from '../../../dist/app/routing.js'
import type { StoredFollowUp } from '../../../dist/home/follow-up-contract.js'
import type { AppExtension } from '../app.ts'
import type { SimulationContext } from '../faults/fault.ts'
import { plainName } from '../postgres/schemas.ts'
import type { Changes } from '../postgres/standby.ts'
import type { Action } from '../workload/caller.ts'
import { currentProcess, world } from '../world.ts'
import { callTimeoutMs, type HandlerContext, taskCommands } from './commands.ts'
import { startOperator } from './operator.ts'
import { callerTask, spreadOverPartitions, type Task } from './tasks.ts'
import { type FollowUpTrace, type HandlerRun, latestOf, type ServiceCall, sentBy } from './trace.ts'

const sendTask: Action = async (caller, id, random) => {
  const { partitionCount } = caller.node
  const task = partitionCount === 1 ? callerTask(id, random) : spreadOverPartitions(callerTask(id, random), random)
  const headers = { 'content-type': 'application/json', 'idempotency-key': id, ...(random.chance(0.3) && { prefer: 'respond-async' }) }
  const payload = JSON.stringify(task)
  caller.world.log(`${caller.name} sends the task ${payload.slice(0, 2_000)}`)
  await caller.sendWithRetry({ method: 'POST', url: `/commands/task.${task.kind}`, headers, payload }, random)
}

export class FollowUps {
  /** The extra actions that callers perform in addition to their usual requests. */
  readonly actions = new Array<Action>(14).fill(sendTask)
  readonly extension: AppExtension = taskCommands({
    recordRun: (task, context) => this.#recordRun(task, context),
    callService: (task, id) => this.#callService(task, id),
  })
  readonly #context: () => SimulationContext
  readonly #runs: HandlerRun[] = []
  readonly #calls: ServiceCall[] = []
  readonly #clock: number[] = []
  readonly #deadIds = new Set<string>()
  readonly #lostIds = new Set<string>()
  readonly #lostRuns: HandlerRun[] = []

  constructor(context: () => SimulationContext) {
    this.#context = context
  }

  start(): void {
    startOperator(this.#context(), this.#deadIds)
  }

  /** The wall clock of the owners. */
  readonly now = (): number => {
    const now = Date.now()
    if (now !== this.#clock.at(-1)) this.#clock.push(now)
    return now
  }

  #recordRun(task: Task | null, { id, dueAt, performed }: HandlerContext): number {
    const now = this.now()
    const number = this.#runs.length
    world.log(`${currentProcess().name} runs ${task?.label ?? 'the schedule'} as ${id} at ${now}: run ${number}`)
    const usesNames = task?.cancel !== undefined || task?.send?.some(({ name }) => name !== undefined) === true
    const started = new Set(usesNames && currentProcess().alive ? this.#startedLabels() : [])
    this.#runs.push({ number, task, id, dueAt, performed, clockIndex: this.#clock.length - 1, started })
    return number
  }

  /** A call starts with a commit that removes the name from its row. After a crash, the service may not have received it yet. */
  #startedLabels(): string[] {
    const rows = this.#context()
      .homeRows('headrace_follow_up')
      .filter(({ command, name }) => command === 'task.call' && name === null)
    const stored = rows.map(({ body }) => JSON.parse((JSON.parse(String(body)) as StoredFollowUp).input) as Task)
    return [...this.#calls, ...stored].map(({ label }) => label)
  }

  #committedRuns(): HandlerRun[] {
    const numbers = this.#context()
      .rowsOf('steps', 'effect')
      .map(({ run }) => Number(run))
    return numbers.sort((a, b) => a - b).map((number) => this.#runs[number] as HandlerRun)
  }

  /** The service ignores the abort signal, so a response can arrive after its call has timed out. */
  async #callService({ label, callFails = 0 }: Task, id: string): Promise<number> {
    const { alive, name, random } = currentProcess()
    // A killed process still runs to the end of its current event, but nothing that it sends leaves the host.
    if (!alive) return new Promise(() => {})
    const isCause = ({ task }: HandlerRun): boolean => task?.send?.some((sent) => sent.label === label) === true
    const isAfterCause = this.#lostRuns.some(isCause) || this.#committedRuns().some(isCause)
    const fails = this.#calls.filter((call) => call.label === label).length < callFails
    const isLate = fails && random.chance(0.3)
    const receipt = fails && !isLate ? null : this.#calls.length
    this.#calls.push({ label, id, isAfterCause, receipt })
    world.log(`${name} calls the service for ${label} as ${id}: receipt ${receipt}`)
    await world.sleep(isLate ? callTimeoutMs * (0.8 + random.next()) : random.int(random.pick([5, 50, 500])))
    if (receipt === null) throw new Error('The service has failed.')
    return receipt
  }

  /** Records the commits that a failover of home has lost. */
  lost(commits: readonly Changes[]): void {
    for (const changes of commits) {
      for (const row of changes.get('effect')?.values() ?? []) this.#lostRuns.push(this.#runs[Number(row?.['run'])] as HandlerRun)
      for (const [table, rows] of changes)
        for (const row of plainName(table) === 'headrace_follow_up' ? rows.values() : [])
          if (row !== null) this.#lostIds.add((JSON.parse(String(row['body'])) as StoredFollowUp).id)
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
    const recorded = { calls: this.#calls, clock: this.#clock, deadIds: this.#deadIds, lostIds: this.#lostIds }
    return { runs, sent: sentBy(runs), unfinished: unfinished(), partitionOf, ...recorded }
  }
}

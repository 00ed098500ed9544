/** The last step of `headrace migrate`: moves the home of an app from its file to the PostgreSQL database that the app names as home. */
import { statSync } from 'node:fs'
import { dirname } from 'node:path'
import type { Finding } from '../../../databases/participant-contract.ts'
import type { HomeCounts, HomeOptions } from '../../../home/contract.ts'
import { moveHome } from '../../../home/move/move.ts'
import { type MoveOptions, type MovePlan, planMove } from '../../../home/move/plan.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { pluralize } from '../../../std/text/format.ts'
import { shellOperand } from '../../../std/text/shell-quoting.ts'
import { showProgress } from '../shell/progress.ts'
import type { Terminal } from '../shell/terminal.ts'

export interface MoveResult {
  readonly state: MovePlan['state'] | 'moved' | 'refused'
  /** The home file, or null if the move was refused. */
  readonly file: string | null
  /** What has moved. Null unless the state is 'moved'. */
  readonly counts: HomeCounts | null
  readonly error: { readonly code: string; readonly message: string } | null
  readonly findings: readonly Finding[]
}

export interface MoveStep {
  /** The reason why this run does not move home, as a finding without a message. Null if this run may move home. */
  readonly postponed: Pick<Finding, 'level' | 'remedy'> | null
}

/** Returns null if the app has no home to move. `homeOptions.dataDir` may be the path of the home file. */
export async function moveIfPending(terminal: Terminal, homeOptions: HomeOptions, step: MoveStep): Promise<MoveResult | null> {
  const { dataDir: data } = homeOptions
  const isFile = statSync(data, { throwIfNoEntry: false })?.isFile() === true
  const options = { ...homeOptions, dataDir: isFile ? dirname(data) : data, file: isFile ? data : null }
  try {
    const plan = await planMove(options)
    if (plan === null) return null
    if (plan.state === 'pending' && step.postponed === null) return await move(terminal, plan.path, options)
    return { state: plan.state, file: plan.path, counts: null, error: null, findings: [{ name: 'move', ...describe(plan, step) }] }
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    return { state: 'refused', file: null, counts: null, error: { code: error.code, message: error.message }, findings: [] }
  }
}

function describe({ state, path }: MovePlan, { postponed }: MoveStep): Omit<Finding, 'name'> {
  if (state === 'journal') return { level: 'ok', message: `The first start with this data directory imports ${path}.` }
  if (state === 'pending') return { level: 'error', message: `The move of ${path} to this database is pending.`, ...postponed }
  return {
    level: 'warning',
    message: `${path} is left alone, because nothing shows that it is the home of this app in these databases.`,
    remedy: `If it is, move it before you start the app: add --data ${shellOperand(path)}`,
  }
}

async function move(terminal: Terminal, path: string, options: MoveOptions): Promise<MoveResult> {
  let done = 0
  const shown: { stop(): void }[] = []
  const { counts, isCopy } = await moveHome(path, options, (rows, total) => {
    done = rows
    if (shown.length === 0) shown.push(showProgress(terminal, 'moving', total, () => ({ done, remark: '' })))
  }).finally(() => shown[0]?.stop())
  const { outcomes, waiting, dead, events, deadEvents, followUps } = counts
  const moved = [
    pluralize(outcomes, 'outcome'),
    pluralize(waiting, 'waiting command'),
    pluralize(dead, 'dead letter'),
    pluralize(events + deadEvents, 'event'),
    pluralize(followUps, 'follow-up'),
  ]
  const findings: Finding[] = [{ name: 'move', level: 'ok', message: `Moved from ${path}: ${moved.join(', ')}.` }]
  if (isCopy)
    findings.push({
      name: 'perform',
      level: 'warning',
      message: 'The file was a copy, so perform stays paused.',
      remedy: 'If this is the live app, start it and run: headrace scheduled allow-perform',
    })
  return { state: 'moved', file: path, counts, error: null, findings }
}

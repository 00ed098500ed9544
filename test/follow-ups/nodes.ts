/** Observes and operates running nodes. */
import { readFileSync } from 'node:fs'
import { expect } from 'vitest'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import type { DeadLetter } from '../../src/home/contract.ts'
import type { NodeStatus } from '../../src/link/contract.ts'
import { get, type Node, post } from '../cli/headrace.ts'
import { partsOf } from '../process/processes.ts'
import { poll } from '../support/concurrent.ts'
import type { World } from './world.ts'

export const ownersOf = ({ child }: Node): number[] => partsOf(child.pid as number, 'owner')

export const performersOf = (node: Node): number[] => ownersOf(node).flatMap((owner) => partsOf(owner, 'performer'))

/** A process that has exited counts as ended even if no parent has collected its exit status. */
export function isRunning(pid: number): boolean {
  try {
    return !/^State:\s+Z/m.test(readFileSync(`/proc/${pid}/status`, 'utf8'))
  } catch {
    return false
  }
}

/** Returns the name of the node that owns home, or undefined while there is no such node. */
export async function ownerName({ url }: Node): Promise<string | undefined> {
  const { nodes = [] } = (await get(`${url}/admin/nodes`)).body as { nodes?: NodeStatus[] }
  return nodes.find(({ owner, state }) => owner && state !== 'gone')?.name
}

/** Drains the node `from`, waits until the node `to` owns home, and resumes `from`. */
export async function handOver(via: Node, from: string, to: string): Promise<void> {
  const request = async (action: string): Promise<boolean> =>
    (await fetchAdmin(`${via.url}/admin/nodes/${from}/${action}`, { method: 'POST' })).ok
  await poll(() => request('drain')).toBe(true)
  await poll(() => ownerName(via)).toBe(to)
  await poll(() => request('resume')).toBe(true)
}

export async function deadLettersOf({ url }: Node): Promise<DeadLetter[] | undefined> {
  return (await get(`${url}/admin/dead-letters`)).body['deadLetters'] as DeadLetter[] | undefined
}

/** A follow-up of the app in `jobs.mjs`. */
export interface Job {
  readonly command: 'job.note' | 'job.call' | 'job.short-call' | 'job.single-call' | 'job.paced-call' | 'job.new-note' | 'job.new-call'
  readonly name: string
  readonly afterMs?: number
  readonly fault?: string
}

/** Sends the jobs in one commit. */
export async function sendJobs({ url }: Node, ...jobs: readonly Job[]): Promise<void> {
  expect(await post(url, 'job.send', encodeURIComponent(jobs[0]?.name ?? ''), jobs)).toMatchObject({
    status: 200,
    body: { status: 'committed' },
  })
}

/** Returns the names of the jobs whose `run` has been applied, in order. */
export async function appliedJobs(world: World): Promise<string[]> {
  return (await world.steps()).filter(({ kind }) => kind !== 'sent').map(({ subject }) => subject)
}

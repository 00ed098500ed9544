/**
 * Requests a diagnosis from a running node. Nodes of earlier releases have no `/admin/doctor` route, so this process
 * diagnoses them through the admin routes that they do have.
 */
import type { BlockedKey, DeadLetter } from '../../../home/contract.ts'
import type { NodeStatus, OwnerStatus } from '../../../link/contract.ts'
import { diagnose } from '../../../operate/doctor/app-health-diagnostics.ts'
import type { Report } from '../../../link/doctor-report-contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { requestNodeJson, type RemoteOptions } from '../shell/node-requests.ts'

const isUnknownRoute = (error: unknown): boolean => fieldOf(error, 'code') === 'route-unknown'

export async function examineNode(options: RemoteOptions): Promise<Report> {
  try {
    const report = await requestNodeJson<Partial<Report> | null>(options, 'GET', '/admin/doctor')
    if (Array.isArray(report?.findings)) return report as Report
    throw new CliError(exitCodes.unavailable, 'answer-unreadable', `${options.url} answered with no findings.`, 'Is it a Headrace node?')
  } catch (error) {
    if (!isUnknownRoute(error)) throw error
  }
  return examineEarlierRelease(options)
}

async function examineEarlierRelease(options: RemoteOptions): Promise<Report> {
  let refusal: unknown = null
  const getAdmin = <T>(route: string): Promise<T> => requestNodeJson<T>(options, 'GET', `/admin/${route}`)
  const unsupported = (): Promise<never> => Promise.reject(new HeadraceError('route-unknown'))
  const report = await diagnose({
    status: () =>
      getAdmin<OwnerStatus>('status').catch((error: unknown) => {
        // Every release has the status route. These errors therefore mean a wrong port, or a user who is not authorized.
        if (isUnknownRoute(error) || fieldOf(error, 'code') === 'admin-refused') refusal = error
        throw error
      }),
    nodes: async () => (await getAdmin<{ nodes: NodeStatus[] }>('nodes')).nodes,
    blockedKeys: async () => (await getAdmin<{ blockedKeys: BlockedKey[] }>('blocked-keys')).blockedKeys,
    deadLetters: async ({ limit }) => (await getAdmin<{ deadLetters: DeadLetter[] }>(`dead-letters?limit=${limit}`)).deadLetters,
    databases: unsupported,
    troubles: unsupported,
  })
  if (refusal !== null) throw refusal
  return report
}

/** Requests a diagnosis from a running node. */
import type { Report } from '../../../link/doctor-report-contract.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { requestNodeJson, type RemoteOptions } from '../shell/node-requests.ts'

export async function examineNode(options: RemoteOptions): Promise<Report> {
  const report = await requestNodeJson<Partial<Report> | null>(options, 'GET', '/admin/doctor')
  if (Array.isArray(report?.findings)) return report as Report
  throw new CliError(exitCodes.unavailable, 'answer-unreadable', `${options.url} answered with no findings.`, 'Is it a Headrace node?')
}

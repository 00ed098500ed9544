/** The flash sale on a node of its own, and `headrace load` that sends to it. */
import { join } from 'node:path'
import { type CliResult, flashSale, headrace, startNode, temporaryFolder } from './headrace.ts'

export interface Summary {
  readonly ok: boolean
  readonly loop: string
  readonly commands: number
  readonly seed: number
  readonly answers: { readonly committed: number; readonly rejected: Record<string, number>; readonly problem: Record<string, number> }
  readonly repeats: { readonly sent: number; readonly same: number; readonly different: number }
  readonly latencyMs: { readonly p50: number; readonly p99: number }
}

export interface Sale {
  /** For files of the test. */
  readonly folder: string
  readonly url: string
  load(...args: string[]): Promise<CliResult>
  close(): Promise<void>
}

export async function openSale(): Promise<Sale> {
  const folder = temporaryFolder()
  const node = await startNode(flashSale, join(folder.path, 'data'))
  return {
    folder: folder.path,
    url: node.url,
    load: (...args) => headrace(['load', ...args, '--url', node.url, '--json']),
    async close() {
      await node.stop()
      folder.drop()
    },
  }
}

/** A test fixture that runs the flash sale example on a separate node, and runs `headrace load` against that node. */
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
  /** A temporary folder for the test's files. */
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

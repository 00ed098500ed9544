import type { NodeInfo } from '../../../src/home/cluster-contract.ts'

/** What a node without commands publishes about itself. */
export const nodeInfo: NodeInfo = {
  host: '127.0.0.1',
  port: 1,
  url: null,
  version: '0',
  commands: [],
  queries: [],
  seen: 0,
  fit: true,
  sends: false,
  challenge: '',
  repeats: [],
}

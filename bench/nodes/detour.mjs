/** Loaded first by each process of a node: its links to other nodes go through proxies. BENCH_DETOURS has the port of each by the port that it leads to. */
import { syncBuiltinESMExports } from 'node:module'
import tls from 'node:tls'

const detours = JSON.parse(process.env.BENCH_DETOURS)
const { connect } = tls
tls.connect = (options) => connect({ ...options, port: detours[options.port] ?? options.port })
syncBuiltinESMExports()

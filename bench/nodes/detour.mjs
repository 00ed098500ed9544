/**
 * Every process of a node preloads this module, which redirects its connections to other nodes through proxies.
 * BENCH_DETOURS maps each destination port to the port of its proxy.
 */
import { syncBuiltinESMExports } from 'node:module'
import tls from 'node:tls'

const detours = JSON.parse(process.env.BENCH_DETOURS)
const { connect } = tls
tls.connect = (options) => connect({ ...options, port: detours[options.port] ?? options.port })
syncBuiltinESMExports()

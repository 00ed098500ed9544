import { describeBalancer } from './balancer-suite.ts'

// nginx needs a second to apply each change, so it has a separate test file. HAProxy runs the same suite in
// test/balance/balance.long.test.ts.
describeBalancer('nginx')

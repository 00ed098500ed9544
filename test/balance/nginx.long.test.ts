import { describeBalancer } from './balancer-suite.ts'

// It takes a second for each change; HAProxy keeps the same promises in test/balance/balance.long.test.ts.
describeBalancer('nginx')

/**
 * The deprecated exports of `headrace/testing`, which exist only for backward compatibility. They are tools from
 * Headrace's own tests, and the conformance suites of the engine contracts that have not changed.
 */
export {
  /** @deprecated */ type LockHarness,
  /** @deprecated */ lockConformance,
  /** @deprecated */ type TestRunner,
} from '../../testing/lock-conformance.ts'
export {
  /** @deprecated */ type InboxHarness,
  /** @deprecated */ inboxConformance,
} from '../../testing/inbox-conformance.ts'
export {
  /** @deprecated */ type SagaLogHarness,
  /** @deprecated */ type SagaLogRunner,
  /** @deprecated */ sagaLogConformance,
} from '../../testing/saga-log-conformance.ts'
export {
  /** @deprecated */ TcpProxy,
} from '../../testing/tcp-proxy.ts'
export {
  /** @deprecated */ shifting,
  /** @deprecated */ zipf,
  /** @deprecated */ zipfWithScans,
} from '../../testing/synthetic-cache-workloads.ts'
export * from './servers.ts'

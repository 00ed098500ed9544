/**
 * The deprecated exports of `headrace/testing`, which exist only for backward compatibility. They are tools from
 * Headrace's own tests, and the conformance suites of the engine contracts that have not changed.
 */
export {
  /** @deprecated */ type LockHarness,
  /** @deprecated */ lockConformance,
  /** @deprecated */ type TestRunner,
} from './lock-conformance.ts'
export {
  /** @deprecated */ type InboxHarness,
  /** @deprecated */ inboxConformance,
} from './inbox-conformance.ts'
export {
  /** @deprecated */ type SagaLogHarness,
  /** @deprecated */ type SagaLogRunner,
  /** @deprecated */ sagaLogConformance,
} from './saga-log-conformance.ts'
export {
  /** @deprecated */ TcpProxy,
} from './tcp-proxy.ts'
export {
  /** @deprecated */ shifting,
  /** @deprecated */ zipf,
  /** @deprecated */ zipfWithScans,
} from './synthetic-cache-workloads.ts'
export * from './servers.ts'

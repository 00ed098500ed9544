/** What `headrace/testing` exports only for older programs: tools of Headrace's own tests, and the suites of the contracts that have not changed. */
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
} from '../../testing/request-traces.ts'
export * from './servers.ts'

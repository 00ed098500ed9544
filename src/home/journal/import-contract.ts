/** What a home is given to take a journal over (import.ts has the steps). */
import type { Decision } from '../../databases/participant-contract.ts'
import type { HomeOptions } from '../contract.ts'
import type { Journal } from './journal.ts'

export interface JournalImport {
  readonly journal: Journal
  readonly options: HomeOptions
  /** As the app has it. */
  readonly outcomesMax: number
  /** For a home that has this journal already. That one was closed: an open one may have gone on since. Throws 'data-diverged'. */
  refuseIfRestored(home: string): void
  /** Ends what is prepared on servers, as the journal has decided. Answers the decisions that are still needed. */
  finishServers(): Promise<Decision[]>
  /** Throws 'stopping' when the app is to stop. */
  refuseIfStopped(): void
  /** After each page: lets the process answer and stop. Throws 'stopping'. */
  betweenPages(): Promise<void>
  /** The last step before the commit of home. */
  close(): Promise<void>
}

/** Resolves with the name of home, for people, when it has the journal; with null when it cannot take it. */
export type ImportTarget = (journalImport: JournalImport) => Promise<string | null>

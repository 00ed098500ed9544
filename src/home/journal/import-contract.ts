/** Defines what a home implementation receives in order to import the journal of version 0.1.0. The steps are described in import.ts. */
import type { Decision } from '../../databases/participant-contract.ts'
import type { HomeOptions } from '../contract.ts'
import type { Journal } from './journal.ts'

export interface JournalImport {
  readonly journal: Journal
  readonly options: HomeOptions
  /** Imported outcomes are kept for a full retention period, so as many new ones must also fit. Throws 'option-invalid'. */
  refuseIfFull(): void
  /**
   * Call this if home has already imported the journal. Throws 'data-diverged' if the journal is in the 'open' state.
   * The import closed the original, so an open journal is a restored copy that may have newer data.
   */
  refuseIfRestored(home: string): void
  /** Resolves the prepared branches on servers according to the journal's decisions. Returns the decisions still needed. */
  finishServers(): Promise<Decision[]>
  refuseIfStopped(): void
  /** Call this after each page. Yields to the event loop, and throws 'stopping' if the app has been asked to stop. */
  betweenPages(): Promise<void>
  /** Marks the journal as closed, so that version 0.1.0 refuses it. This is the last step before home commits. */
  close(): Promise<void>
}

/** Resolves with home's display name once home contains the journal, or with null if home cannot import it. */
export type ImportTarget = (journalImport: JournalImport) => Promise<string | null>

//! The handshake phase: options until an export is chosen or the session ends.
//!
//! One option is collected whole (its length is bounded), answered, and forgotten. Options may come
//! in any order and number up to the limit; each error is a reply and changes nothing, except that
//! a failed SET_META_CONTEXT clears the selection, as the spec wants.

// SPDX-License-Identifier: MIT OR Apache-2.0

use super::block_status::Contexts;
use super::limits::{OPTION_COUNT_MAX, OPTION_COUNT_PER_EXPORT, OPTION_LEN_MAX, OPTION_SKIP_MAX};
use super::long_option::Lengths;
use super::output::Wire;
use super::{Attachment, CloseReason, Pause};
use crate::export::{Export, ExportIndex, ExportList, ExportRefusal};
use crate::proto::constants::{CLIENT_FLAGS_LEN, OPTION_HEADER_LEN, info, option, option_reply};
use crate::proto::handshake::{
    self, ClientFlags, InfoRequest, MalformedOption, MetaContextRequest, OptionHeader, quoted,
};
use crate::proto::reply::ReplyStyle;
use crate::proto::wire::{ByteReader, Gather};

/// What protects the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Security {
    /// Nothing, and TLS is not offered: a socket of this machine.
    Clear,
    /// Nothing yet: the client must begin TLS before it can do anything else (the specification's FORCEDTLS mode).
    TlsWanted,
    /// TLS.
    Secured,
}

/// State of a handshake after the bytes given so far.
#[derive(Debug)]
pub(super) enum Progress {
    NeedsInput,
    Paused(Pause),
    Attached(Attachment),
    /// STARTTLS was acknowledged.
    StartTls,
    Close(CloseReason),
}

#[derive(Debug)]
pub(super) struct Negotiation {
    stage: Stage,
    security: Security,
    /// Collects the bytes of the message that `stage` waits for.
    part: Gather,
    option_count: u32,
    /// Bytes of options that were too long, so far.
    skipped: u32,
    client: ClientFlags,
    style: ReplyStyle,
    /// The contexts that were selected last, and the export that they were selected for.
    contexts: Option<(ExportIndex, Contexts)>,
    /// The export that was last refused, until the caller asks for it.
    refused: Option<ExportIndex>,
    /// The server is shutting down.
    is_shutting_down: bool,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    ClientFlags,
    OptionHeader,
    OptionData(OptionHeader),
    /// An option whose data is too long to be kept; before TLS, all data is.
    LongOption {
        option: u32,
        missing: usize,
        lengths: Lengths,
    },
    /// TLS is being set up; the session gets no bytes meanwhile.
    StartingTls,
}

/// How an option ends the handshake. Options after which it goes on have no verdict.
enum HandshakeEnd {
    Attach(Attachment),
    StartTls,
    Close(CloseReason),
}

impl Negotiation {
    pub(super) fn new(security: Security) -> Self {
        Self {
            stage: Stage::ClientFlags,
            security,
            part: Gather::default(),
            option_count: 0,
            skipped: 0,
            client: ClientFlags::default(),
            style: ReplyStyle::Simple,
            contexts: None,
            refused: None,
            is_shutting_down: false,
        }
    }

    pub(super) const fn note_shutdown(&mut self) {
        self.is_shutting_down = true;
    }

    pub(super) fn take_refused(&mut self) -> Option<ExportIndex> {
        self.refused.take()
    }

    pub(super) fn is_starting_tls(&self) -> bool {
        matches!(self.stage, Stage::StartingTls)
    }

    /// Forgets everything that was negotiated in clear text, except the client flags, which are sent only once,
    /// and the number of options.
    pub(super) fn restart_secured(&mut self) {
        *self = Self {
            stage: Stage::OptionHeader,
            option_count: self.option_count,
            skipped: self.skipped,
            client: self.client,
            is_shutting_down: self.is_shutting_down,
            ..Self::new(Security::Secured)
        };
    }

    /// Takes bytes off the front of `input` until they run out or the handshake ends.
    pub(super) fn advance<B, R>(
        &mut self,
        offer: &ExportList,
        input: &mut &[u8],
        reserved: usize,
        wire: &mut Wire<'_, B, R>,
    ) -> Progress {
        loop {
            if !wire.has_room(reserved) {
                return Progress::Paused(Pause::Unsent);
            }
            let want = match &mut self.stage {
                Stage::ClientFlags => CLIENT_FLAGS_LEN,
                Stage::OptionHeader => OPTION_HEADER_LEN,
                Stage::OptionData(header) => {
                    usize::try_from(header.payload_len).unwrap_or(usize::MAX)
                }
                Stage::LongOption {
                    missing, lengths, ..
                } => {
                    let (here, behind) = input.split_at(input.len().min(*missing));
                    lengths.follow(here);
                    *input = behind;
                    *missing -= here.len();
                    if *missing > 0 {
                        return Progress::NeedsInput;
                    }
                    // All its data has passed, so nothing more is collected.
                    0
                }
                Stage::StartingTls if input.is_empty() => return Progress::NeedsInput,
                Stage::StartingTls => {
                    return Progress::Close(CloseReason::ClearTextBehindStartTls);
                }
            };
            if !self.part.fill(input, want) {
                return Progress::NeedsInput;
            }
            let part = std::mem::take(&mut self.part);
            let verdict = self.handle_part(part.bytes(), offer, wire);
            self.part = part;
            self.part.clear();
            match verdict {
                None => {}
                Some(HandshakeEnd::Attach(attachment)) => return Progress::Attached(attachment),
                Some(HandshakeEnd::StartTls) => {
                    self.stage = Stage::StartingTls;
                    return Progress::StartTls;
                }
                Some(HandshakeEnd::Close(reason)) => return Progress::Close(reason),
            }
        }
    }

    fn handle_part<B, R>(
        &mut self,
        part: &[u8],
        offer: &ExportList,
        wire: &mut Wire<'_, B, R>,
    ) -> Option<HandshakeEnd> {
        let next = match self.stage {
            Stage::ClientFlags => self.on_client_flags(part),
            Stage::OptionHeader => self.on_option_header(part, offer),
            Stage::OptionData(header) => {
                let verdict = self.on_option(header.option, part, offer, wire);
                verdict.map_or(Ok(Stage::OptionHeader), Err)
            }
            Stage::LongOption {
                option, lengths, ..
            } => {
                let verdict = self.on_long_option(option, lengths.add_up(), wire);
                verdict.map_or(Ok(Stage::OptionHeader), Err)
            }
            // Takes no bytes.
            Stage::StartingTls => Ok(Stage::StartingTls),
        };
        match next {
            Ok(stage) => {
                self.stage = stage;
                None
            }
            Err(verdict) => Some(verdict),
        }
    }

    fn on_client_flags(&mut self, part: &[u8]) -> Result<Stage, HandshakeEnd> {
        let word = ByteReader::new(part).u32().unwrap_or(u32::MAX);
        self.client = ClientFlags::parse(word)
            .map_err(|flags| HandshakeEnd::Close(CloseReason::UnknownClientFlags { flags }))?;
        Ok(Stage::OptionHeader)
    }

    fn on_option_header(&mut self, part: &[u8], offer: &ExportList) -> Result<Stage, HandshakeEnd> {
        let header =
            OptionHeader::parse(part).ok_or(HandshakeEnd::Close(CloseReason::BadOptionMagic))?;
        self.option_count += 1;
        let exports = u32::try_from(offer.iter().len()).unwrap_or(u32::MAX);
        let option_count_max =
            OPTION_COUNT_MAX.saturating_add(exports.saturating_mul(OPTION_COUNT_PER_EXPORT));
        if self.option_count > option_count_max {
            return Err(HandshakeEnd::Close(CloseReason::TooManyOptions));
        }
        if !self.client.fixed_newstyle && header.option != option::EXPORT_NAME {
            return Err(HandshakeEnd::Close(CloseReason::OptionInPlainNewstyle));
        }
        let len = header.payload_len;
        if len > OPTION_LEN_MAX {
            self.skipped = self.skipped.saturating_add(len);
        } else if len == 0 || self.security != Security::TlsWanted {
            // The data are buffered. Before TLS they are skipped instead: no answer depends on them then, and an
            // unauthenticated client must not be able to occupy memory.
            return Ok(Stage::OptionData(header));
        }
        match usize::try_from(len) {
            Ok(missing) if self.skipped <= OPTION_SKIP_MAX => Ok(Stage::LongOption {
                option: header.option,
                missing,
                lengths: Lengths::new(),
            }),
            _ => Err(HandshakeEnd::Close(CloseReason::OptionTooLong { len })),
        }
    }

    /// Answers an option whose data was too long to be kept. All options except ABORT and EXPORT_NAME can be
    /// refused for that. `adds_up`: the data is well-formed metadata queries, only too many.
    fn on_long_option<B, R>(
        &mut self,
        number: u32,
        adds_up: bool,
        wire: &mut Wire<'_, B, R>,
    ) -> Option<HandshakeEnd> {
        let mut answer = Answer {
            option: number,
            wire,
        };
        if self.security == Security::TlsWanted {
            // `true`: the option has data.
            return before_tls(number, true, &mut answer);
        }
        match number {
            option::ABORT => {
                answer.ack();
                return Some(HandshakeEnd::Close(CloseReason::Aborted));
            }
            option::EXPORT_NAME => return Some(HandshakeEnd::Close(CloseReason::UnknownExport)),
            option::STARTTLS if self.security != Security::Clear => {
                answer.error(option_reply::ERR_INVALID, "option takes no data");
            }
            _ if self.is_shutting_down => answer.shutdown(),
            option::SET_META_CONTEXT | option::LIST_META_CONTEXT => {
                // A selection is replaced even when the new one fails.
                if number == option::SET_META_CONTEXT {
                    self.contexts = None;
                }
                if self.style == ReplyStyle::Simple {
                    answer.needs_structured_replies();
                } else if adds_up {
                    answer.error(option_reply::ERR_TOO_BIG, "option has too many queries");
                } else {
                    let malformed = MalformedOption::Lengths;
                    answer.error(malformed.reply_type(), &malformed.to_string());
                }
            }
            // Even the longest name with a request for every information type is below the limit.
            option::INFO | option::GO => {
                answer.error(option_reply::ERR_INVALID, "option has too much data");
            }
            option::LIST | option::STRUCTURED_REPLY | option::EXTENDED_HEADERS => {
                answer.error(option_reply::ERR_INVALID, "option takes no data");
            }
            _ => answer.error(option_reply::ERR_UNSUP, "option is not supported"),
        }
        None
    }

    fn on_option<B, R>(
        &mut self,
        number: u32,
        data: &[u8],
        offer: &ExportList,
        wire: &mut Wire<'_, B, R>,
    ) -> Option<HandshakeEnd> {
        let mut answer = Answer {
            option: number,
            wire,
        };
        if self.security == Security::TlsWanted {
            return before_tls(number, !data.is_empty(), &mut answer);
        }
        match number {
            option::EXPORT_NAME if self.is_shutting_down => {
                Some(HandshakeEnd::Close(CloseReason::Refused))
            }
            _ if self.is_shutting_down && number != option::ABORT => {
                answer.shutdown();
                None
            }
            option::EXPORT_NAME => Some(self.on_export_name(data, offer, wire)),
            option::ABORT => {
                answer.ack();
                Some(HandshakeEnd::Close(CloseReason::Aborted))
            }
            option::LIST => {
                on_list(data, offer, &mut answer);
                None
            }
            option::INFO => {
                self.on_info(data, offer, &mut answer);
                None
            }
            option::GO => self
                .on_info(data, offer, &mut answer)
                .map(HandshakeEnd::Attach),
            option::STRUCTURED_REPLY => {
                self.on_structured_reply(data, &mut answer);
                None
            }
            option::EXTENDED_HEADERS => {
                self.on_extended_headers(data, &mut answer);
                None
            }
            option::LIST_META_CONTEXT => {
                self.on_list_meta_context(data, offer, &mut answer);
                None
            }
            option::SET_META_CONTEXT => {
                self.on_set_meta_context(data, offer, &mut answer);
                None
            }
            option::STARTTLS if self.security == Security::Secured => {
                answer.error(option_reply::ERR_INVALID, "TLS is in use already");
                None
            }
            _ => {
                answer.error(option_reply::ERR_UNSUP, "option is not supported");
                None
            }
        }
    }

    /// Answers EXPORT_NAME, which has no error reply: it succeeds or ends the connection.
    fn on_export_name<B, R>(
        &self,
        data: &[u8],
        offer: &ExportList,
        wire: &mut Wire<'_, B, R>,
    ) -> HandshakeEnd {
        if self.style == ReplyStyle::Extended {
            return HandshakeEnd::Close(CloseReason::ExportNameWithExtendedHeaders);
        }
        let found = handshake::parse_string(data)
            .ok()
            .and_then(|name| find(offer, name));
        let Some((index, export)) = found else {
            return HandshakeEnd::Close(CloseReason::UnknownExport);
        };
        if export.refusal.is_some() {
            return HandshakeEnd::Close(CloseReason::Refused);
        }
        let flags = export.transmission_flags(self.style);
        wire.send(handshake::export_name_answer(
            export.size,
            flags,
            self.client.no_zeroes,
        ));
        HandshakeEnd::Attach(self.attachment(index, export))
    }

    /// Answers INFO or GO, which differ only in what follows the ACK. Returns what GO attaches to, if it succeeds.
    fn on_info<B, R>(
        &mut self,
        data: &[u8],
        offer: &ExportList,
        answer: &mut Answer<'_, '_, B, R>,
    ) -> Option<Attachment> {
        let request = match InfoRequest::parse(data) {
            Ok(request) => request,
            Err(malformed) => {
                answer.error(malformed.reply_type(), &malformed.to_string());
                return None;
            }
        };
        let Some((index, export)) = find(offer, request.name) else {
            answer.unknown_export(request.name);
            return None;
        };
        // Not a hard disconnect: proto.md wants options refused until the client gives up, and the caller's
        // handshake timeout ends those that do not.
        if let Some(refusal) = &export.refusal {
            answer.error(option_reply::ERR_POLICY, refusal.text());
            self.refused = Some(index);
            return None;
        }
        self.describe(export, request, answer);
        Some(self.attachment(index, export))
    }

    fn describe<B, R>(
        &self,
        export: &Export,
        request: InfoRequest<'_>,
        answer: &mut Answer<'_, '_, B, R>,
    ) {
        let flags = export.transmission_flags(self.style);
        answer.reply(
            option_reply::INFO,
            &handshake::info_export(export.size, flags),
        );
        if request.wants_name {
            answer.reply(
                option_reply::INFO,
                &handshake::info_text(info::NAME, &export.name),
            );
        }
        if request.wants_description && !export.description.is_empty() {
            let text = handshake::info_text(info::DESCRIPTION, &export.description);
            answer.reply(option_reply::INFO, &text);
        }
        if request.wants_block_size {
            answer.reply(option_reply::INFO, &handshake::info_block_size());
        }
        answer.ack();
    }

    fn on_structured_reply<B, R>(&mut self, data: &[u8], answer: &mut Answer<'_, '_, B, R>) {
        if !data.is_empty() {
            answer.error(option_reply::ERR_INVALID, "STRUCTURED_REPLY takes no data");
            return;
        }
        match self.style {
            ReplyStyle::Simple => {
                self.style = ReplyStyle::Structured;
                answer.ack();
            }
            ReplyStyle::Structured => answer.error(
                option_reply::ERR_INVALID,
                "structured replies are already in use",
            ),
            ReplyStyle::Extended => answer.error(
                option_reply::ERR_EXT_HEADER_REQD,
                "extended headers are in use and cannot be taken back",
            ),
        }
    }

    /// Switches to extended headers, whether or not structured replies were agreed before.
    fn on_extended_headers<B, R>(&mut self, data: &[u8], answer: &mut Answer<'_, '_, B, R>) {
        if !data.is_empty() {
            answer.error(option_reply::ERR_INVALID, "EXTENDED_HEADERS takes no data");
        } else if self.style == ReplyStyle::Extended {
            answer.error(
                option_reply::ERR_INVALID,
                "extended headers are already in use",
            );
        } else {
            self.style = ReplyStyle::Extended;
            answer.ack();
        }
    }

    fn on_list_meta_context<B, R>(
        &self,
        data: &[u8],
        offer: &ExportList,
        answer: &mut Answer<'_, '_, B, R>,
    ) {
        let Some((_, queries)) = self.meta_context_request(data, offer, answer) else {
            return;
        };
        // A list gives no ids.
        for (_, name) in Contexts::listed(&queries).iter() {
            let context = handshake::meta_context(0, name);
            answer.reply(option_reply::META_CONTEXT, &context);
        }
        answer.ack();
    }

    fn on_set_meta_context<B, R>(
        &mut self,
        data: &[u8],
        offer: &ExportList,
        answer: &mut Answer<'_, '_, B, R>,
    ) {
        self.contexts = None;
        let Some((index, queries)) = self.meta_context_request(data, offer, answer) else {
            return;
        };
        let selected = Contexts::selected(&queries);
        self.contexts = Some((index, selected));
        for (id, name) in selected.iter() {
            let context = handshake::meta_context(id, name);
            answer.reply(option_reply::META_CONTEXT, &context);
        }
        answer.ack();
    }

    /// Checks what both metadata options have in common, and sends the error itself if there is one.
    fn meta_context_request<'a, B, R>(
        &self,
        data: &'a [u8],
        offer: &ExportList,
        answer: &mut Answer<'_, '_, B, R>,
    ) -> Option<(ExportIndex, Vec<&'a str>)> {
        if self.style == ReplyStyle::Simple {
            answer.needs_structured_replies();
            return None;
        }
        match MetaContextRequest::parse(data) {
            Err(malformed) => {
                answer.error(malformed.reply_type(), &malformed.to_string());
                None
            }
            Ok(request) => match find(offer, request.name) {
                None => {
                    answer.unknown_export(request.name);
                    None
                }
                Some((_, export)) if export.is_forbidden() => {
                    let text = export.refusal.as_ref().map_or("", ExportRefusal::text);
                    answer.error(option_reply::ERR_POLICY, text);
                    None
                }
                Some((index, _)) => Some((index, request.queries)),
            },
        }
    }

    fn attachment(&self, index: ExportIndex, export: &Export) -> Attachment {
        Attachment {
            export: index,
            size: export.size,
            access: export.access,
            style: self.style,
            contexts: match self.contexts {
                Some((of, contexts)) if of == index => contexts,
                _ => Contexts::default(),
            },
        }
    }
}

fn find<'a>(offer: &'a ExportList, name: &str) -> Option<(ExportIndex, &'a Export)> {
    let index = offer.find(name)?;
    offer.get(index).map(|export| (index, export))
}

/// Answers an option while nothing is allowed without TLS.
fn before_tls<B, R>(
    number: u32,
    has_data: bool,
    answer: &mut Answer<'_, '_, B, R>,
) -> Option<HandshakeEnd> {
    match number {
        option::STARTTLS if !has_data => {
            answer.ack();
            Some(HandshakeEnd::StartTls)
        }
        option::STARTTLS => {
            answer.error(option_reply::ERR_INVALID, "STARTTLS takes no data");
            None
        }
        option::ABORT => {
            answer.ack();
            Some(HandshakeEnd::Close(CloseReason::Aborted))
        }
        option::EXPORT_NAME => Some(HandshakeEnd::Close(CloseReason::TlsRequired)),
        _ => {
            answer.error(option_reply::ERR_TLS_REQD, "this server wants TLS first");
            None
        }
    }
}

fn on_list<B, R>(data: &[u8], offer: &ExportList, answer: &mut Answer<'_, '_, B, R>) {
    if !data.is_empty() {
        answer.error(option_reply::ERR_INVALID, "LIST takes no data");
        return;
    }
    for export in offer.iter().filter(|export| !export.is_forbidden()) {
        let entry = handshake::server_entry(&export.name, &export.description);
        answer.reply(option_reply::SERVER, &entry);
    }
    answer.ack();
}

/// Replies to one option.
struct Answer<'a, 'w, B, R> {
    option: u32,
    wire: &'a mut Wire<'w, B, R>,
}

impl<B, R> Answer<'_, '_, B, R> {
    fn reply(&mut self, reply_type: u32, payload: &[u8]) {
        self.wire
            .send(handshake::option_reply(self.option, reply_type, payload));
    }

    fn ack(&mut self) {
        self.reply(option_reply::ACK, &[]);
    }

    fn error(&mut self, reply_type: u32, text: &str) {
        self.wire
            .send(handshake::option_error(self.option, reply_type, text));
    }

    fn needs_structured_replies(&mut self) {
        let text = "negotiate structured replies first";
        self.error(option_reply::ERR_INVALID, text);
    }

    fn shutdown(&mut self) {
        self.error(option_reply::ERR_SHUTDOWN, "this server is shutting down");
    }

    fn unknown_export(&mut self, name: &str) {
        let text = if name.is_empty() {
            "which export? There is no default here".to_owned()
        } else {
            format!("no export is called {}", quoted(name))
        };
        self.error(option_reply::ERR_UNKNOWN, &text);
    }
}

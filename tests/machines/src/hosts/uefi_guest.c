/* The guest of guest.s as a UEFI program. It writes the same records and reports, and also:
 *
 *   [O1234]  at boot: the number of the boot entry that started it
 *   [T1234]  at boot: the value in its TPM; 0 if there is none
 *   [S1234]  after the key S: it has made its boot entry, and stored this value in its TPM
 *   [C1234]  after the key C: its first disk has so many MiB
 *
 * The constants in capitals that are not defined here come from guest.rs. Tables and protocols are arrays of words,
 * indexed by the order of their members in the UEFI and TCG specifications. Nothing in it needs a relocation. */

typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned u32;
typedef unsigned long long word;
typedef word (*service)(word, word, word, word, word);
typedef struct { u32 a; u16 b, c; u8 d[8]; } guid;

#define CALL(table, member, a, b, c, d, e) \
    ((service)(table)[member])((word)(a), (word)(b), (word)(c), (word)(d), (word)(e))

enum { CONSOLE_IN = 6, RUNTIME_SERVICES = 11, BOOT_SERVICES = 12 };
enum { GET_VARIABLE = 9, SET_VARIABLE = 11 };
enum { HANDLE_PROTOCOL = 19, LOCATE_HANDLE = 22, SET_WATCHDOG = 32, CONNECT = 33, DISCONNECT = 34, LOCATE_PROTOCOL = 40 };
enum { READ_KEY = 1, MEDIA = 1, READ_BLOCKS = 3, WRITE_BLOCKS = 4, FLUSH_BLOCKS = 5, SUBMIT_COMMAND = 3 };
enum { SERIAL_DATA = 0x3f8, SERIAL_STATUS = 0x3fd };
/* Timer interrupts between two writes; there are 100 a second. */
enum { TICKS = 50 };

typedef struct { u32 id; u8 flags[8]; u32 block_len, alignment; word last_block; } media;

static const guid GLOBAL = {0x8be4df61, 0x93ca, 0x11d2, {0xaa, 0x0d, 0x00, 0xe0, 0x98, 0x03, 0x2b, 0x8c}};
static const guid BLOCK_IO = {0x964e5b21, 0x6459, 0x11d2, {0x8e, 0x39, 0x00, 0xa0, 0xc9, 0x69, 0x72, 0x3b}};
static const guid IMAGE_PATH = {0xbc62157e, 0x3e33, 0x4fec, {0x99, 0x20, 0x2d, 0x3b, 0x36, 0xd7, 0x50, 0xdf}};
static const guid PCI_IO = {0x4cf5b200, 0x68b8, 0x4ca5, {0x9e, 0xec, 0xb2, 0x3e, 0x3f, 0x50, 0x02, 0x9a}};
static const guid TCG2 = {0x607f766c, 0x7455, 0x42be, {0x93, 0x0b, 0xe4, 0xd7, 0x6d, 0xb2, 0x72, 0x0f}};

static void print(u8 byte) {
    u8 status;
    do __asm__ volatile("inb %1, %0" : "=a"(status) : "d"((u16)SERIAL_STATUS));
    while (!(status & 0x20));
    __asm__ volatile("outb %0, %1" : : "a"(byte), "d"((u16)SERIAL_DATA));
}

static void report(char kind, u16 number) {
    print('[');
    print(kind);
    for (int shift = 12; shift >= 0; shift -= 4) print("0123456789abcdef"[number >> shift & 15]);
    print(']');
    print('\n');
}

/* Appends a big-endian number. */
static u8 *put(u8 *at, word value, int len) {
    while (len--) *at++ = value >> 8 * len;
    return at;
}

/* A command about the guest's NV index, with the owner's empty password. Returns whether it succeeded. */
enum { NV_DEFINE = 0x12a, NV_WRITE = 0x137, NV_READ = 0x14e };
static int tpm(word *boot, u32 code, u16 *value) {
    const u32 owner = 0x40000001, index = 0x01500016, password_session = 0x40000009, sha256 = 0xb;
    const u32 owner_reads_and_writes = 0x00020002;
    u8 command[64], reply[64], *at = put(put(put(command, 0x8002, 2), 0, 4), code, 4);
    word *protocol;
    at = put(at, owner, 4);
    if (code != NV_DEFINE) at = put(at, index, 4);
    at = put(put(put(at, 9, 4), password_session, 4), 0, 5);
    if (code == NV_DEFINE) {
        at = put(put(put(put(at, 0, 2), 14, 2), index, 4), sha256, 2);
        at = put(put(put(at, owner_reads_and_writes, 4), 0, 2), sizeof *value, 2);
    } else {
        at = put(at, sizeof *value, 2);
        if (code == NV_WRITE) at = put(at, *value, 2);
        at = put(at, 0, 2);
    }
    put(command + 2, at - command, 4);
    if (CALL(boot, LOCATE_PROTOCOL, &TCG2, 0, &protocol, 0, 0)) return 0;
    if (CALL(protocol, SUBMIT_COMMAND, protocol, at - command, command, sizeof reply, reply)) return 0;
    if (reply[6] | reply[7] | reply[8] | reply[9]) return 0;
    if (code == NV_READ) *value = reply[16] << 8 | reply[17];
    return 1;
}

/* Makes the entry BOOT_ENTRY for this program, as the only one in the boot order. */
static int add_boot_entry(word image, word *boot, word *runtime) {
    const word stored_and_visible = 7;
    struct { u32 attributes; u16 path_len, description[4]; u8 path[256]; } entry;
    u16 name[9] = u"Boot", order = BOOT_ENTRY, len = 0;
    u8 *path;
    if (CALL(boot, HANDLE_PROTOCOL, image, &IMAGE_PATH, &path, 0, 0)) return 0;
    while (path[len] != 0x7f) len += path[len + 2];
    entry.attributes = 1;
    entry.path_len = len += 4;
    for (int i = 0; i < len; i++) entry.path[i] = path[i];
    for (int i = 0; i < 4; i++) {
        entry.description[i] = u"web"[i];
        name[4 + i] = "0123456789ABCDEF"[order >> (12 - 4 * i) & 15];
    }
    return !CALL(runtime, SET_VARIABLE, name, &GLOBAL, stored_and_visible, entry.path - (u8 *)&entry + len, &entry)
        && !CALL(runtime, SET_VARIABLE, u"BootOrder", &GLOBAL, stored_and_visible, sizeof order, &order);
}

/* The disk for the records, which is the only large one. The firmware has started only the one that it booted from. */
static word *find_disk(word *boot, word *handle) {
    const word by_protocol = 2;
    word handles[64], len = sizeof handles, *disk = 0;
    CALL(boot, LOCATE_HANDLE, by_protocol, &PCI_IO, 0, &len, handles);
    for (word i = 0; i < len / sizeof *handles; i++) {
        *handle = handles[i];
        CALL(boot, CONNECT, *handle, 0, 0, 0, 0);
        if (CALL(boot, HANDLE_PROTOCOL, *handle, &BLOCK_IO, &disk, 0, 0)) continue;
        if (((media *)disk[MEDIA])->last_block + 1 >= BLOCKS * BLOCK_LEN / 512) break;
    }
    return disk;
}

/* Reads or writes the block of a record, again and again until that succeeds. */
static void transfer(word *disk, int member, u16 record, u16 *block) {
    word sector = (word)record * STRIDE % BLOCKS * BLOCK_LEN / 512;
    while (CALL(disk, member, disk, ((media *)disk[MEDIA])->id, sector, BLOCK_LEN, block)) report('E', record);
}

word start(word image, word *system) {
    word *boot = (word *)system[BOOT_SERVICES], *runtime = (word *)system[RUNTIME_SERVICES];
    word *keyboard = (word *)system[CONSOLE_IN], handle, *disk = find_disk(boot, &handle), len = 2;
    u16 block[BLOCK_LEN / 2], record = 0, entry = 0, value = 0, key[2];
    CALL(boot, SET_WATCHDOG, 0, 0, 0, 0, 0);
    CALL(runtime, GET_VARIABLE, u"BootCurrent", &GLOBAL, 0, &len, &entry);
    tpm(boot, NV_READ, &value);
    report('O', entry);
    report('T', value);
    for (u16 bit = BLOCKS / 2; bit; bit >>= 1) {
        transfer(disk, READ_BLOCKS, record | bit, block);
        if (block[0] == (record | bit)) record |= bit;
    }
    report('B', record);
    while (++record < BLOCKS) {
        for (int i = 0; i < BLOCK_LEN / 2; i++) block[i] = record + i;
        transfer(disk, WRITE_BLOCKS, record, block);
        if (CALL(disk, FLUSH_BLOCKS, disk, 0, 0, 0, 0)) report('E', record);
        report('W', record);
        for (int i = 0; i < TICKS; i++) __asm__ volatile("hlt");
        if (CALL(keyboard, READ_KEY, keyboard, key, 0, 0, 0)) continue;
        if (key[1] == 's') {
            tpm(boot, NV_DEFINE, &record);
            if (tpm(boot, NV_WRITE, &record) && add_boot_entry(image, boot, runtime)) report('S', record);
        } else if (key[1] == 'c') {
            /* The firmware's driver reads the capacity only when it is bound to the device. */
            CALL(boot, DISCONNECT, handle, 0, 0, 0, 0);
            disk = find_disk(boot, &handle);
            report('C', (((media *)disk[MEDIA])->last_block + 1) >> 11);
        }
    }
    return 0;
}

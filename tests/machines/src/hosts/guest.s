# The guest: a boot sector that appends numbered records to its disk, and reports each one on the serial port once the
# disk has acknowledged it. guest.rs has the layout of the records, and the constants in capitals that are not set here.
#
#   [B1234]  booted, and found records up to this one
#   [W1234]  this record is acknowledged
#   [A1234]  the virtio disk in the PCI slot ADDED_SLOT, if there is one, has acknowledged it, too
#   [E1234]  the disk returned an error for this record
#   [D1234]  shuts down after this record, since the power button was pressed
#
# BX holds the number of the current record. All jumps are relative, so the code needs no linker.

        .intel_syntax noprefix
        .code16

        .set BUFFER, 0x9000
        .set READ, 0x42
        .set WRITE, 0x43
        .set SERIAL_DATA, 0x3f8
        .set SERIAL_STATUS, 0x3fd
        # ACPI registers, where SeaBIOS puts them on the machine type `pc`.
        .set PM1_STATUS, 0x600
        .set PM1_ENABLE, 0x602
        .set PM1_CONTROL, 0x604
        .set POWER_BUTTON, 0x100
        .set SOFT_OFF, 0x2000
        .set PCI_ADDRESS, 0xcf8
        .set PCI_DATA, 0xcfc
        # The legacy registers of the added disk, and its queue. That has 256 to 1,024 descriptors, depending on
        # QEMU's version, and the indexes lie behind them.
        .set VIRTIO, 0xe000
        .set QUEUE_PAGE, VIRTIO + 8
        .set QUEUE_SIZE, VIRTIO + 12
        .set QUEUE_NOTIFY, VIRTIO + 16
        .set DEVICE_STATUS, VIRTIO + 18
        .set QUEUE, 0x1000
        .set AVAILABLE_INDEX, QUEUE + 2
        .set USED_INDEX, QUEUE + 0x1002
        # A request's header precedes its data, and its status follows.
        .set HEADER, BUFFER - 16
        .set STATUS, BUFFER + BLOCK_LEN
        # Timer interrupts between two writes; there are 18 a second.
        .set TICKS, 9

        xor bx, bx
        mov ds, bx
        mov es, bx
        mov ss, bx
        mov sp, 0x7c00
        cld
        mov dx, PM1_ENABLE
        mov ax, POWER_BUTTON
        out dx, ax

        # A binary search for the last record.
        mov bp, BLOCKS / 2
search: or bx, bp
        mov ah, READ
        call transfer
        cmp bx, word ptr [BUFFER]
        je present
        xor bx, bp
present:
        shr bp, 1
        jnz search
        mov al, 'B'
        call report

append: inc bx
        cmp bx, BLOCKS
        jae power_off
        mov ax, bx
        mov di, BUFFER
        mov cx, BLOCK_LEN / 2
fill:   stosw
        inc ax
        loop fill
        mov ah, WRITE
        call transfer
        mov al, 'W'
        call report
        call write_added
        call rest
        mov dx, PM1_STATUS
        in ax, dx
        test ax, POWER_BUTTON
        jz append
        mov al, 'D'
        call report

power_off:
        mov dx, PM1_CONTROL
        mov ax, SOFT_OFF
        out dx, ax
        hlt
        jmp power_off

# Reads or writes (AH) the block of record BX, again and again until that succeeds.
transfer:
        pusha
        call locate
        # The BIOS's disk address packet, last field first.
        push 0
        push 0
        push ecx
        push ds
        push BUFFER
        push BLOCK_LEN / 512
        push 16
        mov si, sp
        mov al, 0
        mov dl, 0x80
        int 0x13
        lahf
        add sp, 16
        sahf
        popa
        jc failed
        ret
failed: mov al, 'E'
        call report
        call rest
        jmp transfer

# The first sector of record BX, in ECX.
locate: imul cx, bx, STRIDE
        and ecx, BLOCKS - 1
        imul ecx, ecx, BLOCK_LEN / 512
        ret

# Writes the record to the added disk. The BIOS knows no disk that is plugged in later, so this drives the device, from
# a reset each time. A driver that accepts no features gets durable writes.
write_added:
        # The first base address; then the command: ports and DMA, but no interrupts.
        mov cl, 0x10
        mov si, VIRTIO
        call configure
        in ax, dx
        inc ax
        jz absent
        mov cl, 0x04
        mov si, 0x405
        call configure
        mov dx, DEVICE_STATUS
        xor eax, eax
        out dx, al
        mov di, QUEUE
        mov cx, 0x6000
        rep stosb
        mov di, HEADER
        mov cl, 16
        rep stosb
        mov dx, QUEUE_PAGE
        mov al, QUEUE >> 12
        out dx, eax
        mov dx, DEVICE_STATUS
        mov al, 7
        out dx, al
        # A write, in two descriptors: address, length, flags and next.
        inc byte ptr [HEADER]
        call locate
        mov dword ptr [HEADER + 8], ecx
        mov di, QUEUE
        mov word ptr [di], HEADER
        mov word ptr [di + 8], STATUS - HEADER
        mov dword ptr [di + 12], 0x10001
        mov word ptr [di + 16], STATUS
        mov byte ptr [di + 24], 1
        mov byte ptr [di + 28], 2
        mov dx, QUEUE_SIZE
        in ax, dx
        imul di, ax, 16
        inc byte ptr [di + AVAILABLE_INDEX]
        mov dx, QUEUE_NOTIFY
        xor ax, ax
        out dx, ax
pending:
        sti
        hlt
        cmp byte ptr [di + USED_INDEX], 0
        je pending
        mov al, 'A'
        cmp byte ptr [STATUS], 0
        je report
        mov al, 'E'
        jmp report

# Writes SI to the PCI register CL of the added disk.
configure:
        mov eax, 0x80000000 + (ADDED_SLOT << 11)
        mov al, cl
        mov dx, PCI_ADDRESS
        out dx, eax
        mov dx, PCI_DATA
        mov ax, si
        out dx, ax
absent: ret

rest:   mov cx, TICKS
tick:   sti
        hlt
        loop tick
        ret

# Prints the letter in AL and the number in BX.
report: pusha
        mov ah, al
        mov al, '['
        call print
        mov al, ah
        call print
        mov cx, 4
digit:  rol bx, 4
        mov al, bl
        and al, 0x0f
        cmp al, 10
        jb decimal
        add al, 'a' - '0' - 10
decimal:
        add al, '0'
        call print
        loop digit
        mov al, ']'
        call print
        mov al, 10
        call print
        popa
        ret

print:  push ax
        mov dx, SERIAL_STATUS
busy:   in al, dx
        test al, 0x20
        jz busy
        pop ax
        mov dx, SERIAL_DATA
        out dx, al
        ret

        .org 510
        .byte 0x55, 0xaa
